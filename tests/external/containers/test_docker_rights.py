"""What a container may not do with runc it may not do with AppSwitch."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.features.containers.runtime.profile import MARK
from appswitch.linux.isolation import landlock
from external.containers import dockerd
from external.containers.dockerd import HTTPD, PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import PROBE
from system.kernel.using import need_hooks

pytestmark = [pytest.mark.slow, pytest.mark.security]


def rights(docker: Machine, run: str, options: str) -> list[str]:
    """Of a container's first process, and of an exec as another user."""
    name = docker.sh(f"{run} -d {options} {BOX} sh -c 'probe rights 0; echo end; exec sleep inf'")
    first = docker.until(f"docker logs {name} | grep -B99 ^end")
    assert "CapBnd" in first
    return [first, docker.sh(f"docker exec -u 1000 {name} probe rights 0")]


@pytest.mark.parametrize(
    "options",
    [
        "-e LD_BIND_NOW=1 -e APPSWITCH_HIDDEN_X=1",
        "--user 1000 --cap-add NET_ADMIN",
        "--cap-drop ALL --security-opt no-new-privileges",
        "--cap-add SYS_ADMIN --cap-drop SETPCAP",
    ],
)
def test_capabilities_descriptors_and_calls_are_those_with_runc(docker: Machine, options: str) -> None:
    assert rights(docker, RUN, options) == rights(docker, PLAIN, options)


def test_calls_temporarily_allowed_in_a_profile_are_blocked_again(docker: Machine) -> None:
    names = ["unshare", "setns", "seccomp", "landlock_create_ruleset", "landlock_restrict_self"]
    profile = {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": names, "action": "SCMP_ACT_ERRNO"}]}
    (docker.folder / "profile.json").write_text(json.dumps(profile))
    script = f"probe rights 0; probe rights {MARK}"
    assert docker.sh(f"{RUN} --rm --security-opt seccomp=profile.json {BOX} sh -c '{script}'").count("EPERM") == 10


def test_a_profile_that_keeps_capabilities_from_being_given_back_runs_nothing(docker: Machine) -> None:
    rule = {"names": ["prctl"], "action": "SCMP_ACT_ERRNO", "args": [{"index": 0, "value": 24, "op": "SCMP_CMP_EQ"}]}
    (docker.folder / "keeps.json").write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))
    options = "--security-opt seccomp=keeps.json --security-opt no-new-privileges"
    assert "cannot give capabilities back" in docker.sh(f"{RUN} --rm {options} {BOX} true", 125)


def test_the_switch_does_not_set_options_with_its_own_rights(docker: Machine) -> None:
    assert docker.sh(f"{RUN} --rm --cap-drop ALL {BOX} probe transparent") == "EPERM"


def test_a_socket_from_outside_gives_no_access_to_the_engines_namespace(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name reuse -l appswitch.ip=10.1.1.9 {BOX} probe reuse 80")
    docker.until(f": </dev/tcp/{dockerd.address(docker, 'reuse')}/80")
    assert "['as0']" in docker.sh("docker wait reuse; docker logs reuse")


def test_the_switchs_files_cannot_be_written_and_it_writes_none_of_the_containers(docker: Machine) -> None:
    bait = docker.run_dir / "stats/hosts"
    docker.sh(
        f"{RUN} -d --name files -l appswitch.weight=1 {BOX} sh -c 'mkdir -p {bait.parent}; touch {bait}; httpd -f'"
    )
    docker.wait_service("files")
    assert "Read-only" in docker.refusal("docker exec files sh -c 'echo >>/etc/resolv.conf'")
    # The switch goes through the programs in the order of their process ids: this one comes after the container.
    docker.sh("appswitch run --name later -- busybox httpd -f -h /etc &")
    docker.wait_service("later")
    docker.sh("echo 127.0.0.9 news >>/etc/hosts")
    docker.until("docker exec files wget -qO- http://later/hosts | grep news")
    assert docker.sh(f"docker exec files cat {bait}") == ""


@pytest.fixture(scope="module")
def pry(docker: Machine, c_program: Callable[..., Path]) -> Path:
    """The program that tries the races, with a network and two servers on its gateway."""
    docker.sh("docker network create --ipv6 --subnet 172.30.0.0/24 --subnet fd00:30::/64 dual")
    docker.sh("busybox httpd -p 8099; busybox httpd -p 8098")
    return c_program("pry", "-static")


def check_confinement(docker: Machine, pry: Path) -> None:
    """Try the ways past the switch that docs/reference/security.md lists. Docker's seccomp profile must hide none."""
    options = f"--network dual --cap-add SYS_ADMIN --security-opt seccomp=unconfined -v {pry}:/pry"
    docker.sh(f"{RUN} -d --name prying {options} {BOX}")
    allowed, denied, apply = "172.30.0.1 8099", "172.30.0.1 8098", "appswitch policy apply - >/dev/null <<<"
    docker.sh(apply + """'rule = [{ to = { outside = true, port = 8098 }, action = "deny" }]'""")
    docker.sh("iptables-nft -I INPUT -p tcp --dport 8098")  # counts what arrives
    try:
        # A second thread swaps in a socket from the switch while the kernel finishes a call on another.
        for cover in ("unix", "udp"):
            seen = json.loads(docker.sh(f"docker exec prying /pry outside 1000 {allowed} {denied} {cover}"))
            assert [seen[call]["done"] for call in ("listen", "plain", "SIOCGSKNS")] == [0] * 3
            assert cover == "udp" or not seen["connect"]["done"]  # a UDP socket connects to any address
        assert docker.sh(f"docker exec prying probe closed_ways {denied}").split() == [
            *("EACCES", "EOPNOTSUPP", "EPERM", "EPERM", "EPERM", "ENOSYS", "EPERM")
        ]
        assert docker.sh("iptables-nft -nvxL INPUT 1").split()[0] == "0"
    finally:
        docker.sh("docker rm -f prying; " + apply + """'default = "group"'""")


def test_no_socket_from_the_switch_can_be_connected_elsewhere(docker: Machine, pry: Path) -> None:
    need_hooks()
    docker.sh(f"{RUN} -d --network dual --name holder {BOX} probe hold 172.30.0.1,::ffff:172.30.0.1 8099")
    docker.until(f": </dev/tcp/{dockerd.address(docker, 'holder')}/80")
    docker.until("docker logs holder | grep 3")
    # The worker accepts the connections of the kernel generator in the client's control group.
    docker.sh("appswitch run --generator kernel -- bash -c 'exec sleep inf 3</dev/tcp/holder/80' &")
    docker.until("docker logs holder | grep 4")
    script = f"python3 -IS {PROBE.with_name('reconnect.py')} $(docker inspect -f {{{{.State.Pid}}}} holder)"
    assert docker.sh(script).split() == ["EPERM"] * 4
    check_confinement(docker, pry)


def test_processes_of_others_stay_out_of_reach(docker: Machine) -> None:
    """A container with keys keeps Landlock if it sees the host's processes, so it cannot inspect them."""
    look = f"--rm --cap-add SYS_PTRACE {BOX} readlink /proc/$(cat /run/docker.pid)/ns/net"
    docker.refusal(f"{RUN} {look}")
    code, _ = docker.attempt(f"{RUN} --pid host --label appswitch.name=spy {look}")
    assert code == (landlock.abi() >= landlock.NETWORK_ABI)


def test_process_ids_of_another_namespace_are_not_trusted(docker: Machine) -> None:
    assert "different PID namespaces" in docker.refusal("unshare --pid --fork runtime/appswitch-runc create id")


def test_with_a_user_namespace(engines: None) -> None:
    with Machine() as docker:
        docker.up()
        docker.sh("echo daemon:200000:65536 | tee /etc/subuid >/etc/subgid")
        dockerd.set_up(docker, {"userns-remap": "daemon"})
        ours = rights(docker, RUN, "")
        assert "200000" in ours[0]
        assert ours == rights(docker, PLAIN, "")
        docker.sh(f"{RUN} -d --name web -p 8080:80 {HTTPD}")
        assert docker.until("curl -s http://127.0.0.1:8080/") == "hello"
        assert docker.sh("docker exec web wget -qO- http://web/") == "hello"


def test_without_the_cgroup_hook_landlock_applies(docker: Machine, pry: Path) -> None:
    """It shows in that an exec, which has a domain of its own, cannot look into the first process."""
    docker.sh(f"docker ps -aq | xargs -r docker rm -f; {RUN} -d --name guarded {BOX}; appswitch down --force")
    docker.sh("APPSWITCH_WITHOUT=socket-guard appswitch up")
    assert docker.sh("docker wait guarded") == "137"  # nothing would confine it
    docker.sh(f"{RUN} -d --name locked {HTTPD}")
    docker.until("docker exec locked netstat -ltn | grep ':80 '")
    code, _ = docker.attempt("docker exec locked readlink /proc/1/fd/1")
    assert code == (landlock.abi() >= landlock.NETWORK_ABI)
    assert "confined by Landlock" in docker.sh("appswitch logs")
    if landlock.abi() >= landlock.NETWORK_ABI:
        check_confinement(docker, pry)
