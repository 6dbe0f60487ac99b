"""A copy's own Docker with a real engine: the main case, and the guards of data and sandboxes."""

import json
import os
from urllib.parse import quote

import pytest

from external.containers.desk import IDLE, SERVE, WITH_VOLUME, Desk
from external.containers.images import BOX
from support import needs
from support.modes import ORDINARY, Person

pytestmark = pytest.mark.slow

QUICK = {"app.toml": '[worker]\nrun = "sleep 3600"\nready = "start"\n'}
COMPOSE = f"""
services:
  db:
    image: {BOX}
    container_name: database
    command: {SERVE}
    volumes: ["data:/data"]
    ports: ["5432:80"]
volumes: {{data: {{}}}}
"""
#: Makes a container with both kinds of volumes on a network, and a volume and a network that nothing uses.
FILL = (
    f"docker network create net; docker create --name db --network net -v named:/more {WITH_VOLUME}; "
    "docker volume create spare; docker network create unused; "
    f"docker rm $(docker create {WITH_VOLUME})"
)
WIPE = (
    "docker rm -f $(docker ps -aq); docker container prune -f; docker network prune -f; docker system prune -f "
    "--volumes; docker volume prune -f; docker volume ls -q | xargs -r docker volume rm"
)
PRUNE = "docker container prune -f; docker network prune -f; docker volume prune -f"


def everything(desk: Desk) -> set[str]:
    return {f"{kind} {name}" for kind in ("container", "volume", "network") for name in desk.real(kind)}


@pytest.mark.security
def test_each_copy_has_its_own_database_and_the_main_one_keeps_its_data(desk):
    compose = "docker-compose -p shop -f dev/services.yml"
    main = desk.project({"dev/services.yml": COMPOSE, "app.toml": f'[services]\nonce = "{compose} up -d"\n'})
    fix = main.worktree()
    main.sh(f"{compose} up -d; docker exec database sh -c 'echo earlier >/data/owner'; {compose} stop")

    assert "Docker" not in main.up()
    assert "fix.shop has its own Docker containers and volumes, which start empty" in fix.up()
    written = "docker exec database sh -c 'echo fix >/data/owner'; until_ok curl -fsS localhost:5432/owner"
    assert fix.inside(f"{written}; docker ps --format '{{{{.Names}}}} {{{{.Ports}}}}'").splitlines() == [
        "fix",
        "database 0.0.0.0:5432->80/tcp",
    ]
    assert fix.rows()["docker:database"]["ports"] == [5432]
    assert main.inside("until_ok curl -fsS localhost:5432/owner") == "earlier"
    assert main.sh("curl -fsS localhost:5432/owner") == "earlier"

    assert "stopped database" in fix.down()
    assert (desk.running(), len(desk.real())) == ({"database"}, 2)
    assert "start empty" not in fix.up()
    assert fix.inside(f"until_ok curl -fsS localhost:5432/owner; {compose} down -v &>/dev/null") == "fix"
    assert (desk.real(), desk.real("volume")) == ({"database"}, {"shop_data"})
    assert main.inside("curl -fsS localhost:5432/owner") == "earlier"

    assert "stopping shop first" in main.up("--no-docker")
    assert main.inside('echo "[$DOCKER_HOST]"').endswith("[]")
    assert "`--no-docker` is remembered until `--docker`" in main.up()
    main.up("--docker")
    assert main.inside("echo $DOCKER_HOST").endswith(".copy.sock")


@pytest.mark.security
def test_removing_everything_in_one_copy_spares_the_others(desk):
    main = desk.project(QUICK)
    fix, review, other = main.worktree(), main.named("review"), desk.project(QUICK, "blog")
    other.up("--docker")
    other.inside(FILL.replace("net;", "net2;").replace(" net ", " net2 ").replace("db", "db2").replace("nused", "n2"))
    other.inside("docker volume rm spare")
    main.up("--docker")
    owned = {"other": everything(desk)}
    for name, copy in (("fix", fix), ("review", review)):
        before = everything(desk)
        copy.up()
        copy.inside(FILL)
        owned[name] = everything(desk) - before
        assert len(owned[name]) == 7
    main.sh(FILL.replace("named", "plain"))
    before = everything(desk)

    fix.inside(f"{PRUNE}; docker create {BOX}; {WIPE}")
    assert everything(desk) == before - owned["fix"]

    [real] = (name.split()[1] for name in owned["review"] if name.startswith("container"))
    [volume] = (name.split()[1] for name in owned["review"] if name.endswith("--spare"))
    attempts = f"docker rm -f {real} $(docker -H unix:///run/docker.sock ps -aqf name={real})"
    main.inside(f"{attempts} || true; docker volume rm -f {volume} || true; {PRUNE}; docker create {BOX}; {WIPE}")
    assert everything(desk) == owned["review"] | owned["other"]


@pytest.mark.security
def test_prune_removes_only_a_removed_worktrees_data_and_only_when_told(desk):
    main = desk.project(QUICK)
    fix, moved = main.worktree(), main.worktree("old")
    for copy in (fix, moved):
        copy.up("--docker")
        copy.inside(f"docker network create net; docker run -d --name db --network net -v data:/data {BOX} {IDLE}")
    main.sh("git worktree move ../old ../new; git worktree remove ../fix")
    before = everything(desk)

    output = main.sh("appswitch app prune")
    assert "has left in Docker: containers db; volumes data; networks net" in output
    assert "`appswitch app prune --docker` removes them" in output
    assert (everything(desk), desk.running()) == (before, set())

    main.sh("cd ..; mv shop away")  # without its repository, nothing shows that a worktree was removed
    assert "its repository was moved or removed" in moved.desk.project(QUICK, "x").sh("appswitch app prune --docker")
    assert everything(desk) == before
    moved.path = moved.path.with_name("new")
    moved.sh("mv ../away ../shop")

    assert "removed from Docker what fix.shop" in main.sh("appswitch app prune --docker")
    assert everything(desk) == {name for name in before if " old-" in name}
    assert "start empty" not in moved.up()
    assert moved.inside("docker start db; docker volume ls -q").split() == ["db", "data"]


@pytest.mark.security
def test_a_stopped_containers_port_does_not_lead_to_the_machine(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    main.sh(f"docker run -d -p 5432:80 -p 5433:80 {BOX} httpd -f -h /www")
    fix.up("--docker --host-ports 5432,5433")
    fix.inside(f"docker create --name db -p 5432:80 {BOX} {SERVE}")
    for _ in range(2):  # `up` makes the switch forget the ports that --host-ports names
        probes = "until_ok curl -fsS localhost:5433; curl -fs localhost:5432 || echo refused"
        first, *_, last = fix.inside(probes).splitlines()
        assert (first, last) == ("hello", "refused")
        fix.down()
        fix.up("--host-ports 5432,5433")


@pytest.mark.security
def test_only_the_copys_own_containers_reach_its_parts(desk):
    main = desk.project({"app.toml": '[web]\nrun = "busybox httpd -f -p 127.0.0.1:8000"\nready = 8000\n'})
    fix = main.worktree()
    call = "curl -fsS -m 20 http://host.docker.internal:8000/me"
    run = "docker run -v /usr:/usr:ro --add-host host.docker.internal:host-gateway"
    for copy in (main, fix):
        copy.write({"me": copy.path.name})
        copy.up("--docker")
        copy.inside(f"docker network create net; {run} -d --name idle --network net {BOX} {IDLE}")
    assert main.inside(f"{run} --rm --network net {BOX} {call}") == "shop"
    assert fix.inside(f"{run} --rm --network net {BOX} {call}") == "fix"

    [network] = desk.real("network") - {"net"}
    gateway = fix.inside("docker exec idle grep host.docker.internal /etc/hosts").split()[0]
    get = f"curl -fsS -m 20 http://{gateway}:8000/me"
    assert fix.inside(f"docker exec idle {get}") == "fix"
    for stranger in ("env", f"docker run -v /usr:/usr:ro --rm --network {network} {BOX}", "docker exec idle"):
        assert "curl: (" in main.refusal(f"{stranger} {get}")
    fix.down()


@pytest.mark.security
def test_a_confined_folder_gets_no_docker(desk):
    needs.sandboxes()
    main = desk.project(QUICK)
    fix = main.worktree()
    probe = 'echo "[$DOCKER_HOST]"; docker ps &>/dev/null || echo refused'
    assert "a sandbox cannot have --docker" in fix.refusal("appswitch app up -d --docker --sandbox")
    main.up("--docker")
    assert main.inside(probe).startswith("[unix://")

    fix.up("--sandbox")
    assert fix.inside(probe) == "[]\nrefused"
    assert "a sandbox cannot have --docker" in fix.refusal("appswitch app up -d --docker")
    fix.write({"app.toml": "docker = true\n" + QUICK["app.toml"]})
    assert "docker = true has no effect in a sandbox" in fix.up("--accept-changes --no-docker")
    assert fix.inside(probe) == "[]\nrefused"
    assert len({path.stat().st_ino for path in desk.home.glob(".local/state/appswitch/docker/*.sock")}) == 1
    [remembered] = json.loads(main.sh("appswitch app config -o json"))
    assert (remembered["setting"], remembered["value"]) == ("docker", "on")


@pytest.mark.security
def test_the_socket_serves_no_sandbox_and_no_other_user(desk):
    needs.sandboxes()
    main = desk.project({"app.toml": 'egress-allow = "none"\n' + QUICK["app.toml"]})
    state = main.path.with_name("state")
    main.sh(f"XDG_STATE_HOME={state} appswitch app up -d --docker")
    path = main.inside("docker ps >/dev/null; echo ${DOCKER_HOST#unix://}")
    assert path.startswith(str(state))
    ping = "curl -fsS --unix-socket {} http://docker/_ping".format
    assert main.sh(ping(path)) == "OK"

    # The account has no home of its own, so only the run directory tells the sandbox of this state home.
    sandbox = "appswitch run --sandbox"
    assert main.sh(f"{sandbox} --read {state.parent} -- sh -c 'test -e {path} || echo hidden'").endswith("hidden")
    assert "which no sandbox may see" in main.refusal(f"{sandbox} --read {path} -- true")
    main.sh(f"ln {path} link.sock")
    assert main.sh(ping("link.sock")) == "OK"
    assert "curl: (" in main.refusal(f"{sandbox} -- {ping('link.sock')}")
    assert "has refused another user, a sandbox" in main.sh("appswitch app logs")

    assert main.sh(f"stat -c %a {path}") == "600"
    desk.machine.sh(f"ln {path} {desk.machine.folder}/open.sock; chmod 666 {path}")
    other = desk.as_user(ping(desk.machine.folder / "open.sock"), Person(ORDINARY.uid + 1, ORDINARY.gid))
    assert "curl: (" in desk.machine.refusal(other)
    main.down()


@pytest.mark.security
def test_a_container_with_dockers_socket_controls_only_its_copy(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    label = "com.docker.compose.project=shop"
    create = f"docker volume create --label {label} data"
    main.sh(create)
    fix.up("--docker")
    run = f"docker run --rm -v /usr:/usr:ro -v {{}}:/s {BOX} /usr/bin/curl -fsS --unix-socket /s".format

    # The reaper of Testcontainers removes what has the label of a project.
    filters = quote(json.dumps({"label": [label]}))
    fix.inside(f"{create}; {run('/var/run/docker.sock')} -X POST http://docker/v1.41/volumes/prune?filters={filters}")
    assert desk.real("volume") == {"data"}
    assert main.sh("docker volume inspect -f '{{len .Labels}}' data") == "1"

    path = fix.inside(f"docker create -v /run/docker.sock:/s {BOX} true &>/dev/null; echo ${{DOCKER_HOST#unix://}}")
    assert "curl: (" in main.refusal(f"{run(path)} http://docker/_ping")
    assert "curl: (" in desk.machine.refusal(f"curl -fsS --unix-socket {path} http://docker/_ping")

    fix.down()
    main.sh("docker start -a $(docker ps -aq) || true")  # the engine creates a folder for the missing socket
    assert os.path.isdir(path)
    fix.up()
    assert fix.inside(f"{run('/run/docker.sock')} http://docker/_ping 2>/dev/null") == "OK"


@pytest.mark.security
def test_what_cannot_be_separated_is_refused_or_named(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    main.sh("docker volume create outer")
    fix.up("--docker")
    api = "curl -sS --unix-socket ${DOCKER_HOST#unix://} -X POST http://docker"
    refused = {
        f"docker create --network host {BOX}": "has the machine's localhost",
        f"docker create -p 192.0.2.1:80:80 {BOX}": "is an address of the machine",
        f"{api}/v4.0.0/libpod/containers/prune": "page not found",  # Docker's own answer
        f"{api}/v1.41/volumes/outer/wipe": "is unknown, so it cannot be kept to this copy",
    }
    named = {
        f"docker create -u 1 -v ${{DOCKER_HOST#unix://}}:/s {BOX}": "a container gets this copy's socket",
        f"docker create -v /run:/s:ro {BOX}": "controls the containers of all copies",
        f"docker create -v {main.path}:/s {BOX}": "lies outside this worktree",
        f"docker create -v outer:/s {BOX}": "the machine's volume outer is not this copy's",
    }
    quiet = f"docker create -v {main.path}:/s:ro -v $PWD:/t {BOX}"
    script = "; ".join(f"{command} 2>&1 || true; echo ---" for command in (*refused, *named, quiet))
    *outputs, last, _ = fix.inside(script).split("---")
    for (command, expected), output in zip((refused | named).items(), outputs, strict=True):
        assert expected in output, command
    assert "WARNING" not in last
    assert len(desk.real()) == len(named) + 1

    fix.down()
    assert "may be another machine's" in fix.refusal("DOCKER_HOST=tcp://127.0.0.1:9 appswitch app up -d")
