"""Podman, as the manual shows it."""

import json
from collections.abc import Iterator

import pytest

from external.containers import crun, images, learned, podman
from external.containers.dockerd import HTTPD
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

GROUP = "--annotation appswitch.tag.group"


@pytest.fixture(scope="module")
def run(machine: Machine) -> str:
    """The command that runs a container; `web` runs already."""
    command = podman.set_up(machine)
    machine.sh(f"{command} -d --name web -p 8080:80 {GROUP}=1 --annotation appswitch.ports=80 {HTTPD}")
    machine.wait_service("web")
    return command


def test_by_name_by_group_and_by_published_port(machine: Machine, run: str) -> None:
    assert machine.sh(f"{run} --rm {GROUP}=1 {BOX} wget -qO- http://web/") == "hello"
    assert "Permission denied" in machine.sh(f"{run} --rm {GROUP}=2 {BOX} wget -qO- http://web/", 1)
    assert machine.sh("curl -sS http://127.0.0.1:8080/") == "hello"


@pytest.mark.extended
def test_doctor_names_a_container_whose_labels_are_ignored(machine: Machine, run: str) -> None:
    machine.sh(f"{run} --runtime runc -d --name forgetful {GROUP}=1 {BOX}")
    machine.sh(f"{run} --runtime runc -d --name unlabelled {BOX}")
    findings = json.loads(machine.attempt("appswitch doctor -o json")[1])
    machine.sh("podman kill forgetful unlabelled")
    [finding] = [each for each in findings if each["check"] == "labels"]
    assert finding["text"].endswith("under another runtime: forgetful")


@pytest.mark.security
def test_an_allow_list_takes_the_names_of_add_host(machine: Machine, run: str) -> None:
    """Nothing listens there, so a refusal means that the list has let the connection out."""
    listed = "--annotation appswitch.egress-allow='added.test:9 host.containers.internal:9'"
    script = "for name in added.test host.containers.internal other.test; do probe ask tcp $name 9; done"
    machine.sh("ip address add 192.0.2.7/32 dev lo; ip address add 192.0.2.8/32 dev lo")
    hosts = "--add-host added.test:192.0.2.7 --add-host other.test:192.0.2.8"
    said = machine.sh(f"{run} --rm {listed} {hosts} {BOX} sh -c '{script}'")
    assert said.split() == ["ECONNREFUSED", "ECONNREFUSED", "EACCES"]


@pytest.mark.security
def test_an_exec_has_the_same_rights_as_with_runc(machine: Machine, run: str) -> None:
    machine.sh(f"{run} --runtime runc -d --name plain {BOX}")
    assert machine.sh("podman exec web probe rights 0") == machine.sh("podman exec plain probe rights 0")


@pytest.mark.security
def test_privileged(machine: Machine, run: str) -> None:
    """Here, because Docker 20.10 runs no such container on a machine whose root lacks a capability."""
    plain = machine.sh(f"{run} --runtime runc --rm --privileged {BOX} probe rights 0")
    ours = machine.sh(f"{run} --rm --privileged {BOX} probe rights 0 2>/dev/null")
    assert ours == plain
    assert machine.sh(f"{run} --rm --privileged {GROUP}=1 {BOX} wget -qO- http://web/ 2>/dev/null") == "hello"


def test_preserved_descriptors_keep_their_numbers(machine: Machine, run: str) -> None:
    assert machine.sh(f"{run} --rm --network none --preserve-fds 1 {BOX} sh -c 'cat <&3' 3<<<passed") == "passed"


@pytest.mark.security
def test_an_images_annotations_give_no_identity_and_bypass_nothing(machine: Machine, run: str) -> None:
    claims = {"appswitch.tag.group": "1", "io.kubernetes.cri.container-type": "sandbox", "bundle": "/tmp"}
    path = images.write(machine.folder, "localhost/claims:1", claims, WorkingDir="/www")
    machine.sh(f"podman pull oci-archive:{path}")
    get = "localhost/claims:1 wget -qO- http://web/"
    machine.sh(f"{run.replace(' run ', ' create ')} --name claims {get}")
    is_inherited = "appswitch" in machine.sh("podman container inspect -f {{.Config.Annotations}} claims")  # before 5
    expected = "an image may not choose its identity" if is_inherited else "Permission denied"
    assert expected in machine.refusal("podman start -a claims")
    assert "Permission denied" in machine.sh(f"{run} --rm {GROUP}= {get}", 1)


@pytest.mark.extended
def test_containers_of_a_pod_share_their_loopback(machine: Machine, run: str) -> None:
    infra = f"--infra-image {BOX} --infra-command 'sleep inf' --cgroup-parent {machine.cgroup}"
    machine.sh(f"podman pod create {infra} -p 8082:80 pod; podman pod start pod")
    machine.sh(f"{run} -d --name member --pod pod {GROUP}=1 {HTTPD}")
    machine.wait_service("member")
    assert machine.sh(f"{run} --rm --pod pod {GROUP}=1 {BOX} wget -qO- http://127.0.0.1/") == "hello"
    assert machine.sh("curl -sS http://127.0.0.1:8082/") == "hello"


@pytest.mark.parametrize("network", ["host", "ns:/run/host"])
def test_on_the_hosts_network_it_runs_natively_and_has_no_identity(machine: Machine, run: str, network: str) -> None:
    machine.sh("ln -sf /proc/1/ns/net /run/host")
    own = "readlink /proc/self/ns/net"
    assert machine.sh(f"{run} --rm --network {network} {BOX} {own}") == machine.sh(own)
    assert "leave --network" in machine.refusal(f"{run} --rm --network {network} {GROUP}=1 {BOX} true")


@pytest.mark.extended
def test_labels_and_published_ports(machine: Machine, run: str) -> None:
    machine.sh(f"{run} -d --name labelled -p 8081:80 --label appswitch.tag.group=secret {HTTPD}")
    assert "group=secret" in machine.wait_service("labelled")[0]["tags"]
    assert "Permission denied" in machine.sh(f"{run} --rm {BOX} wget -qO- http://labelled/", 1)
    assert machine.sh("curl -sS http://127.0.0.1:8081/") == "hello"


def test_an_images_labels_give_no_identity(machine: Machine, run: str) -> None:
    path = images.write(machine.folder, "localhost/labels:1", Labels={"appswitch.tag.group": "1"})
    machine.sh(f"podman load -i {path}")
    assert "the image has the label" in machine.refusal(f"{run} --rm localhost/labels:1 true")


@pytest.mark.extended
def test_networks_and_compose_projects(machine: Machine, run: str) -> None:
    labels = "-l com.docker.compose.project=shop -l com.docker.compose.service=db -l io.podman.compose.config-hash=1"
    machine.sh("podman network create --internal back")
    machine.sh(f"{run} --runtime runc -d --name both --network podman,back {labels} {BOX}")
    machine.sh(f"{run} --runtime runc -d --name inner --network back {BOX}")
    found = learned.facts(machine, "both", engine="podman")
    assert found["networks"] == [["back", True, False, False], ["podman", False, False, False]]
    assert (found["name"], found["project"], found["internal"]) == ("db", "shop", False)
    assert learned.facts(machine, "inner", engine="podman")["internal"]


@pytest.mark.extended
def test_a_container_without_keys_has_its_engines_device_address_and_resolver(machine: Machine, run: str) -> None:
    machine.sh("podman network create --subnet 10.89.7.0/24 shop")
    look = "ip -o link | cut -d: -f2 | cut -d@ -f1; hostname -i; cat /etc/resolv.conf"
    options = f"--rm --network shop --ip 10.89.7.7 {BOX} sh -c '{look}'"
    seen = machine.sh(f"{run} {options}")
    assert seen == machine.sh(f"{run} --runtime runc {options}")
    assert {"eth0", "10.89.7.7"} <= set(seen.split())


def test_a_container_starts_after_its_last_network_was_disconnected(machine: Machine, run: str) -> None:
    machine.sh(f"{run.replace(' run ', ' create ')} --name alone {BOX} echo started")
    assert machine.sh("podman network disconnect podman alone; podman start -a alone") == "started"


@pytest.fixture
def _with_crun(machine: Machine, run: str) -> Iterator[None]:
    crun.install(machine, "podman")
    yield
    machine.install("podman")


@pytest.mark.extended
@pytest.mark.usefixtures("_with_crun")
def test_crun(machine: Machine, run: str) -> None:
    machine.sh(
        f"{run} -d --name light --stop-signal USR1 {GROUP}=1 {BOX} sh -c 'trap \"exit 7\" USR1; httpd -f & wait'"
    )
    machine.wait_service("light")
    assert machine.sh("podman exec light wget -qO- http://web/") == "hello"
    machine.sh(f"{run} --runtime crun -d --name native {BOX}")
    assert machine.sh("podman exec light probe rights 0") == machine.sh("podman exec native probe rights 0")
    assert machine.sh(f"{run} --rm --preserve-fds 1 {BOX} sh -c 'cat <&3' 3<<<passed") == "passed"
    assert machine.sh("podman exec --preserve-fds 1 light sh -c 'cat <&3' 3<<<passed") == "passed"
    assert machine.sh("podman stop -t 80 light; podman wait light").split() == ["light", "7"]


def test_the_administrators_rules_hold_between_neighbours_but_podmans_own_change_no_path(
    machine: Machine, run: str
) -> None:
    machine.sh(f"{run} -d --name neighbour {GROUP}=1 {BOX}")
    assert "no rule of its engine" in machine.sh("appswitch inspect neighbour")
    has_cni = machine.sh("podman info -f {{.Host.NetworkBackend}}") == "cni"
    rule = f"{'CNI-ADMIN' if has_cni else 'FORWARD'} -p tcp --dport 80 -j REJECT"
    machine.sh(f"sysctl -qw net.bridge.bridge-nf-call-iptables=1; iptables -I {rule}")
    machine.until('appswitch inspect neighbour | grep "host\'s firewall"')
    assert "refused" in machine.refusal("podman exec neighbour wget -qO- http://web/")
    machine.sh(f"iptables -D {rule}")
    machine.until("appswitch inspect neighbour | grep 'no rule of its engine'")


def test_a_service_that_was_only_created_is_recorded_for_this_host(machine: Machine, run: str) -> None:
    labels = "-l io.podman.compose.config-hash=1 -l com.docker.compose.project=shop -l com.docker.compose.service"
    machine.sh(f"{run.replace(' run ', ' create ')} {labels}=db {BOX}; {run} --rm {labels}=app {BOX} true")
    assert "applies only to install" in machine.refusal("appswitch container forget --dry-run db.shop")
    assert machine.sh("appswitch container forget db.shop").startswith("db.shop may now lead")


@pytest.mark.extended
@pytest.mark.usefixtures("_with_crun")
def test_without_control_groups(machine: Machine, run: str) -> None:
    (machine.folder / "nocgroup.conf").write_text('[engine]\nruntime_supports_nocgroup = ["crun", "appswitch"]\n')
    machine.sh("cp nocgroup.conf /etc/containers/containers.conf.d")
    without = run.replace(f"--cgroup-parent {machine.cgroup}", "--cgroups=disabled")
    machine.sh(f"{without} -d --name free {GROUP}=1 {HTTPD}")
    machine.wait_service("free")
    assert machine.sh("podman exec free wget -qO- http://web/") == "hello"
    machine.sh("podman rm -f -t 0 free")
