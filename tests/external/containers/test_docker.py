"""What people do with Docker works as with runc, and the container is a program like any other."""

import json
import re
from pathlib import Path

import pytest

from external.containers import images
from external.containers.dockerd import HTTPD, RUN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = pytest.mark.slow

GROUP = "--label appswitch.tag.group"
PAGE = (Path(__file__).parents[3] / "docs/guides/compose.md").read_text()


@pytest.fixture(scope="module", autouse=True)
def _web_and_client(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name web -p 8080:80 {GROUP}=1 {HTTPD}; {RUN} -d --name client {GROUP}=1 {BOX}")
    docker.wait_service("web")


def test_reached_by_name_from_a_container_and_a_program_and_by_its_published_port(docker: Machine) -> None:
    assert docker.sh(f"{RUN} --rm {GROUP}=1 {BOX} curl -sS http://web/") == "hello"
    assert docker.sh("appswitch run --tag group=1 -- curl -sS http://web/") == "hello"
    assert docker.sh("curl -sS http://127.0.0.1:8080/") == "hello"


@pytest.mark.extended
def test_doctor_names_a_container_whose_labels_are_ignored(docker: Machine) -> None:
    docker.sh(f"{RUN} --runtime runc -d --name forgetful {GROUP}=1 {BOX}")
    docker.sh(f"{RUN} --runtime runc -d --name unlabelled {BOX}")
    findings = json.loads(docker.attempt("appswitch doctor -o json")[1])
    docker.sh("docker kill forgetful unlabelled")
    [finding] = [each for each in findings if each["check"] == "labels"]
    assert finding["text"].endswith("under another runtime: forgetful")


def test_reaches_a_program_of_the_host(docker: Machine) -> None:
    docker.sh("echo host >index.html; appswitch run --name site --tag group=1 -- busybox httpd -f &")
    docker.wait_service("site")
    assert docker.sh("docker exec client wget -qO- http://site/") == "host"


@pytest.mark.security
def test_another_group_is_refused_and_the_switch_says_why(docker: Machine) -> None:
    assert "Permission denied" in docker.sh(f"{RUN} --rm --name other {GROUP}=2 {BOX} wget -qO- http://web/", 1)
    assert ("other", "web") in [(row["client"], row["service"]) for row in docker.ask("denials")]
    assert "web" in docker.sh("appswitch resolve web:80 --as client")


@pytest.mark.extended
def test_a_container_and_its_execs_get_signal_tracers(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name traced -u 1000 --label appswitch.restart-calls=always {GROUP}=1 {BOX} sleep inf")
    docker.sh("docker exec -d traced sleep inf")
    docker.until("test $(docker top traced | grep -c 'sleep inf') = 2")
    for pid in docker.sh("docker top traced -o pid").split()[1:]:
        assert docker.sh(f"grep TracerPid /proc/{pid}/status").split()[1] != "0"
    assert docker.sh("docker exec traced wget -qO- http://web/") == "hello"
    docker.sh("docker exec traced sh -c 'exit 7'", 7)
    docker.sh("docker rm -f traced")


@pytest.mark.extended
def test_a_label_traps_epoll_ctl_in_a_container_and_its_execs(docker: Machine) -> None:
    def traps_of_modifications(container: str) -> int:
        code = "import select; e = select.epoll(); e.register(1); [e.modify(1, 1) for _ in range(1000)]"
        before = docker.ask("status")["counters"]["traps"]
        docker.sh(f"docker exec {container} /usr/bin/python3 -c '{code}'")
        return docker.ask("status")["counters"]["traps"] - before

    for name, value in (("trapped", "true"), ("untrapped", "false")):
        docker.sh(f"{RUN} -d --name {name} --label appswitch.trap-epoll={value} {GROUP}=1 {BOX} sleep inf")
    assert traps_of_modifications("untrapped") < 1000 <= traps_of_modifications("trapped")
    assert docker.sh("docker exec trapped wget -qO- http://web/") == "hello"
    docker.sh("docker rm -f trapped untrapped")


@pytest.mark.extended
def test_a_containers_process_is_traced_if_its_timers_handler_lacks_sa_restart(docker: Machine) -> None:
    handlers = {"plain": "signal.signal(14, print)", "restart": "libc.signal(14, libc.getpid)"}
    is_traced = {}
    for name, handler in handlers.items():
        script = f"import ctypes, signal; libc = ctypes.CDLL(None); {handler}; signal.pause()"
        docker.sh(f"{RUN} -d --name {name} -u 1000 {GROUP}=1 {BOX} python3 -c '{script}'")
        pid = docker.sh(f"docker inspect -f {{{{.State.Pid}}}} {name}")
        docker.until(f"pgrep -f '^appswitch-trace {pid}'")
        docker.until(f"appswitch logs | grep 'process {pid} of program' || ! pgrep -f '^appswitch-trace {pid}'")
        is_traced[name] = docker.sh(f"grep TracerPid /proc/{pid}/status").split()[1] != "0"
        docker.sh(f"docker rm -f {name}")
    assert is_traced == {"plain": True, "restart": False}


def test_ps_shows_the_containers_own_process(docker: Machine) -> None:
    pid = int(docker.sh("docker inspect -f {{.State.Pid}} web"))
    [row] = [row for row in json.loads(docker.sh("appswitch ps -o json")) if row["pid"] == pid]
    assert (row["name"], row["tags"]) == ("web", ["group=1"])
    assert "httpd" in row["command"]


def test_with_keys_its_hostname_is_the_virtual_ip(docker: Machine) -> None:
    vip = docker.wait_service("web")[0]["vip"]
    own, *devices = docker.sh("docker exec web sh -c 'hostname -i; ip -4 -o address'").splitlines()
    assert own == vip
    assert {line.split()[1] for line in devices} == {"lo", "eth0"}


def test_data_is_not_trapped(docker: Machine) -> None:
    docker.sh("docker exec web truncate -s 64M /www/large")
    before = docker.ask("status")["counters"]["traps"]
    docker.sh("docker exec client wget -qO /dev/null http://web/large")
    assert docker.ask("status")["counters"]["traps"] - before < 100


@pytest.mark.extended
def test_containers_of_one_name_are_balanced_at_the_address_they_chose(docker: Machine) -> None:
    labels = f"{GROUP}=1,2 -l appswitch.name=pair -l appswitch.ip=10.1.2.3"
    for word in "ab":
        docker.sh(f"{RUN} -d {labels} {BOX} sh -c 'echo {word} >index.html; httpd -f'")
    docker.wait_service("pair", 2)
    assert sorted(docker.sh("docker exec client wget -qO- http://pair/ http://10.1.2.3/").split()) == ["a", "b"]


def test_exec_has_the_containers_loopback_and_its_own_user_and_exit_code(docker: Machine) -> None:
    said = docker.sh("docker exec -u www web sh -c 'id -u; wget -qO- http://localhost/; exit 7'", 7)
    assert said.split() == ["1000", "hello"]


@pytest.mark.extended
def test_exit_codes(docker: Machine) -> None:
    docker.sh(f"{RUN} --rm {BOX} sh -c 'exit 42'", 42)
    assert "nosuch: executable file not found in $PATH" in docker.sh(f"{RUN} --rm -d {BOX} nosuch", 127)
    assert "/www: permission denied" in docker.sh("docker exec web /www", 126)


@pytest.mark.extended
def test_the_program_is_process_1_and_gets_signals(docker: Machine) -> None:
    docker.sh(f"""{RUN} -d --name ends {BOX} sh -c 'trap "exit 4$$" TERM; httpd -f & wait'""")
    docker.wait_service("ends")
    assert docker.sh("docker stop -t 80 ends; docker wait ends").split() == ["ends", "41"]


@pytest.mark.parametrize("command", [f"{RUN} --rm -it {BOX}", "docker exec -it web"], ids=["run", "exec"])
def test_terminal(docker: Machine, command: str) -> None:
    docker.sh(f"script -qec '{command} test -t 0' /dev/null")


@pytest.mark.extended
def test_pause_restart_and_kill(docker: Machine) -> None:
    get = "docker exec client wget -qO- http://life/"
    docker.sh(f"{RUN} -d --name life {GROUP}=1 {HTTPD}")
    docker.wait_service("life")
    docker.sh(f"docker pause life; touch answer; {get} >answer &")
    assert docker.sh("docker exec client wget -qO- http://web/; cat answer") == "hello"
    docker.sh("docker unpause life")
    docker.until("grep hello answer")
    docker.sh("docker restart -t 0 life")
    assert docker.until(get) == "hello"
    assert docker.sh("docker kill life; docker wait life").split() == ["life", "137"]
    docker.wait_service("life", 0)
    docker.sh(get, 1)


@pytest.mark.parametrize(
    "options",
    [
        "--user 1000:1000 --init",
        "--read-only --cap-drop ALL --security-opt no-new-privileges",
        "--security-opt seccomp=unconfined -l appswitch.ip=fd00::7",
    ],
)
def test_a_container_serves_with_each_docker_option(docker: Machine, options: str) -> None:
    script = "httpd -h /www; wget -qO- http://localhost/ http://web/"
    assert docker.sh(f"{RUN} --rm {GROUP}=1 {options} {BOX} sh -c '{script}'").split() == ["hello", "hello"]


def test_the_manuals_compose_file_with_its_health_check(docker: Machine) -> None:
    text = re.findall(r"```yaml\n(services.*?)```", PAGE, re.DOTALL)[0].replace("image: busybox", f"image: {BOX}")
    (docker.folder / "docker-compose.yml").write_text(text)
    docker.sh("docker-compose -p shop up -d")
    client = docker.sh("docker ps -aqf name=shop.client")
    assert docker.sh(f"docker wait {client}; docker logs {client}").split() == ["0", "hello"]
    assert docker.sh("curl -sS http://127.0.0.1:8081/") == "hello"
    assert docker.sh("appswitch run -- curl -sS http://store.shop/") == "hello"
    docker.sh("docker rm -f $(docker ps -aqf name=shop)")


@pytest.mark.security
def test_an_image_cannot_choose_its_identity(docker: Machine) -> None:
    labels = {f"com.docker.compose.{key}": "web" for key in ("project", "service", "config-hash")}
    env = ["PATH=/bin", "APPSWITCH_TAG_GROUP=admin", "appswitch.name=web"]
    path = images.write(docker.folder, "localhost/claims:1", Labels=labels | {"appswitch.tag.group": "admin"}, Env=env)
    docker.sh(f"docker load -i {path}")
    assert "appswitch: the image has the label appswitch.tag.group" in docker.refusal(f"{RUN} localhost/claims:1 true")
    docker.sh(f"{RUN} -d --name claims {GROUP}= localhost/claims:1 httpd -f")
    assert docker.wait_service("claims")[0]["tags"] == []


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ("--network host -l appswitch.name=x", "leave --network host"),
        ("-l appswitch.name=web -l appswitch.ip=10.9.9.9", "leave appswitch.ip out"),
        ("--network none -p 8080:80", "8080"),
    ],
)
def test_a_refusal_is_dockers_own_error_and_leaves_no_process(docker: Machine, options: str, sentence: str) -> None:
    said = docker.refusal(f"{RUN} -d {options} {BOX}")
    assert sentence in said.partition("appswitch: ")[2]
    assert docker.attempt("grep -lE '^(runc.init|/proc/self/fd/)' -as /proc/[0-9]*/cmdline")[1] == ""
