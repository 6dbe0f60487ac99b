"""The ways in which projects use Docker, each in a main folder and a worktree with `app up --docker`."""

import json
import re

import pytest

from external.containers import dockerd
from external.containers.desk import IDLE, SERVE, Place
from external.containers.images import BOX
from support import needs
from support.modes import MYSELF, ORDINARY
from support.released import Versions

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

WORKER = '[worker]\nrun = "sleep 3600"\nready = "start"\n'
QUICK = {"app.toml": "docker = true\n" + WORKER}
DB = f"""
  db:
    image: {BOX}
    command: {SERVE}
    volumes: ["data:/data"]
"""
RUN_DB = f"docker run -d --name db -v data:/data -p 5432:80 {BOX} {SERVE}"
CURL = f"-v /usr:/usr:ro {BOX} curl -fsS -m 20"


def compose_file(*keys: str, more: str = "") -> str:
    return "services:" + DB + "".join(f"    {key}\n" for key in keys) + more + "volumes: {data: {}}\n"


PORT = 'ports: ["5432:80"]'
C = "docker-compose -p shop"
#: For each set-up: its files, the command that starts it, and how a command gets into its container.
SETUPS = {
    "folder's name": ({"docker-compose.yml": compose_file(PORT)}, "docker-compose up -d", "docker-compose exec -T db"),
    "container_name": (
        {"docker-compose.yml": compose_file(PORT, "container_name: database")},
        f"{C} up -d",
        "docker exec database",
    ),
    "subfolder": (
        {"dev/docker-compose.yml": compose_file('ports: ["127.0.0.1:5432:80"]')},
        "cd dev && docker-compose up -d",
        "docker-compose -f dev/docker-compose.yml exec -T db",
    ),
    "profile and interpolated port": (
        {"docker-compose.yml": compose_file('ports: ["${DB_PORT}:80"]', "profiles: [dev]"), ".env": "DB_PORT=5432\n"},
        f"{C} --profile dev up -d",
        f"{C} --profile dev exec -T db",
    ),
    "range": (
        {"docker-compose.yml": compose_file('ports: ["5431-5433:79-81"]')},
        f"{C} up -d",
        f"{C} exec -T db",
    ),
    "one-shot service": (
        {
            "docker-compose.yml": compose_file(
                PORT,
                "container_name: database",
                'healthcheck: {test: "wget -q -O /dev/null http://127.0.0.1/ 2>&1 | grep 404", interval: 200ms}',
                more=f"""  migrate:
    image: {BOX}
    command: curl -sS http://database/ http://db/
    volumes: ["/usr:/usr:ro"]
    depends_on: {{db: {{condition: service_healthy}}}}
""",
            )
        },
        f"{C} run -T --rm migrate",
        f"{C} exec -T db",
    ),
    "network of a script": (
        {"docker-compose.yml": compose_file(PORT, "networks: [back]") + "networks: {back: {external: true}}\n"},
        f"docker network create back && {C} up -d",
        f"{C} exec -T db",
    ),
    "docker run": ({}, RUN_DB, "docker exec db"),
    "anonymous volume, recreated": (
        {"docker-compose.yml": compose_file(PORT).replace("data:/data", "/data")},
        f"{C} up -d && {C} exec -T db touch /data/kept && {C} up -d --force-recreate && {C} exec -T db rm /data/kept",
        f"{C} exec -T db",
    ),
}


def both(desk, files) -> tuple[Place, Place]:
    main = desk.project(files)
    return main, main.worktree()


@pytest.mark.parametrize("name", SETUPS)
def test_a_setup_has_its_own_data_in_each_copy(desk, name):
    files, start, enter = SETUPS[name]
    copies = both(desk, {**files, "Procfile": f"release: {start}\n"})
    for copy in copies:
        copy.up("--docker")
        copy.inside(f"{enter} sh -c 'echo {copy.path.name} >/data/owner'")
    for copy in copies:
        seen = copy.inside(f"until_ok curl -fsS 127.0.0.1:5432/owner; {enter} cat /data/owner")
        assert seen.split() == [copy.path.name] * 2


def test_clients_see_their_own_names_and_ports(desk):
    fix = both(desk, QUICK | {"docker-compose.yml": compose_file('ports: ["5432:80", "81"]')})[1]
    fix.up()
    fix.inside(f"{C} up -d; docker run -d --name web --network shop_default --mount src=files,dst=/f {BOX} {IDLE}")
    assert fix.inside(f"{C} port db 80") == "0.0.0.0:5432"
    [prefix] = {name.partition("--")[0] for name in desk.real()}
    shown = fix.inside(
        "docker inspect $(docker ps -q); docker network inspect shop_default; docker volume inspect shop_data; "
        "docker ps --no-trunc; docker volume ls; docker network ls; docker system df -v; docker rm web || true; "
        f"docker create --name web {BOX} || true; docker events --since 0 --until 0s"
    )
    assert prefix not in re.sub(r"/run/docker-data/volumes/\S+", "", shown)
    names = "--format {{.Names}}"
    selections = f"docker ps {names} -f 'name=^/?web$'; docker ps {names} -l; docker ps {names} -f volume=files"
    assert fix.inside(f"{selections}; docker ps -q -f name={prefix[-6:]}").split() == ["web"] * 3
    assert fix.inside(f"docker rename web site; docker ps {names} -f name=site") == "site"

    chosen = fix.inside(f"{C} port db 81").rpartition(":")[2]
    script = f"{C} exec -T db httpd -p 81 -h /www; curl -fsS localhost:{chosen}"
    assert fix.inside(script) == "hello"
    assert "port is already allocated" in fix.refusal_inside(f"docker run -d -p 5432:80 {BOX}")


def test_a_client_of_the_api_gets_what_it_gets_natively(desk):
    fix = desk.project(QUICK).worktree()
    fix.up()
    client = f"/usr/bin/python3 {desk.sources}/use_api.py"
    expected = {
        "a port without a protocol": "hello",
        "exit codes of containers that remove themselves": [3] * 5,
        "a qualified name": "hello",
        "aliases": ["site"],
        "publishing 8123": ["/web"],
        "publishing 80": [],
        "the name in statistics": "/web",
        "pages at the ports of a range": ["hello"] * 3,
        "the earlier name": "/web",
    }
    assert json.loads(fix.inside(f"{client} late")) == expected
    assert json.loads(fix.sh(f"{client} early")) == expected


def test_publishing_all_ports_keeps_them_off_the_machines_addresses(desk):
    fix = desk.project(QUICK).worktree()
    fix.up()
    run = f"docker run -d --name web -P --expose 80 --expose 53/udp {BOX} httpd -f -h /www"
    output = fix.inside(f"{run}; until_ok curl -fsS localhost:$(docker port web 80 | cut -d: -f2)")
    assert output.endswith("hello")
    published = re.sub(r":\d+", "", fix.sh("docker port $(docker ps -q) | sort")).splitlines()
    assert published == ["53/udp -> 127.0.0.1", "80/tcp -> 127.0.0.1"]


def test_links_and_shared_namespaces_stay_in_the_copy(desk):
    main, fix = both(desk, QUICK)
    main.sh(f"{RUN_DB}; docker exec db sh -c 'echo machine >/data/owner'")
    fix.up()
    fix.inside(f"{RUN_DB}; docker exec db sh -c 'echo fix >/data/owner'; until_ok curl -fsS localhost:5432/owner")
    script = (
        f"docker run --rm --link db {CURL} db/owner; docker run --rm --network container:db {CURL} localhost/owner; "
        f"docker run --rm --volumes-from db:ro {BOX} cat /data/owner; docker network create net >/dev/null; "
        f"docker network connect net db; docker run --rm --network net {CURL} db/owner; "
        "docker cp db:/data/owner - | tar xO; until_ok curl -fsS localhost:5432/owner"
    )
    assert fix.inside(script).split() == ["fix"] * 6


def test_an_image_of_a_copys_container_does_not_make_others_the_copys(desk):
    fix = both(desk, QUICK)[1]
    fix.up()
    fix.inside(f"docker commit $(docker create {BOX}) localhost/saved:1")
    saved = fix.inside("docker images -q localhost/saved:1")
    fix.sh(f"docker create --name outer {saved}")
    fix.inside("docker container prune -f")
    assert desk.real() == {"outer"}


def test_streams_pass_without_buffering(desk):
    fix = both(desk, QUICK)[1]
    fix.up()
    fix.inside(f"docker run -d --name db {BOX} {IDLE}")
    output = fix.inside(f"/usr/bin/python3 {desk.sources}/use_streams.py db")
    assert output.splitlines() == ["terminal 3", "upload 1073741824", "event db"]
    peak = desk.machine.sh("grep VmHWM /proc/$(pgrep -x appswitch-dkr)/status")
    assert int(peak.split()[1]) < 100_000


def test_a_build_streams_a_large_context(desk):
    files = {"Dockerfile": f"FROM {BOX}\nCOPY big /big\nLABEL com.docker.compose.project=shop\n"}
    fix = both(desk, QUICK | files)[1]
    fix.up()
    fix.inside("head -c 150000000 /dev/zero >big; DOCKER_BUILDKIT=0 docker build -q -t localhost/shop:1 .")
    output = fix.inside("docker run --rm localhost/shop:1 stat -c %s /big; docker rmi localhost/shop:1 >/dev/null")
    assert output.endswith("150000000")
    peak = desk.machine.sh("grep VmHWM /proc/$(pgrep -x appswitch-dkr)/status")
    assert int(peak.split()[1]) < 100_000


def test_ready_and_open_follow_a_containers_server(desk):
    late = "sh -c 'sleep 2; echo $OWNER >/www/index.html; trap exit TERM; httpd -f -h /www & wait'"
    service = f"services:\n  db:\n    image: {BOX}\n    command: {late.replace('$', '$$')}\n"
    service += '    ports: ["8025:80"]\n    environment: {OWNER: "${APPSWITCH_APP}"}\n'
    file = f"""
docker = true
strict = true
[mail]
run = "{C} up"
open = 8025
[check]
once = "curl -fsS localhost:8025"
needs = ["mail"]
"""
    for copy in both(desk, {"app.toml": file, "docker-compose.yml": service}):
        name = "shop" if copy.path.name == "shop" else "fix.shop"
        url = f"http://{name.replace('.', '-')}.localhost:8025"
        assert url in copy.up()
        assert copy.sh(f"curl -fsS {url}") == name
        assert copy.rows()["check"]["state"] == "done"


def test_a_procfiles_web_is_ready_by_its_own_container_alone(desk):
    procfile = f"release: docker run -d -p 5432:80 {BOX} {SERVE}\nweb: sleep 2; touch late; exec {C} up\n"
    fix = both(desk, {"Procfile": procfile, "docker-compose.yml": compose_file('ports: ["8000:80"]')})[1]
    assert "ready, at port 8000" in fix.up("--docker")
    assert (fix.path / "late").exists()


def test_a_foreground_copy_ends_with_its_parts_and_stops_its_containers(desk):
    fix = both(desk, {"Procfile": f"release: {RUN_DB}\nweb: false\n"})[1]
    assert "stopped db" in fix.refusal("appswitch app up --docker")
    assert (len(desk.real()), desk.running()) == (1, set())


def test_down_spares_what_the_main_copy_has_not_started(desk):
    main = desk.project(QUICK | {"docker-compose.yml": compose_file(PORT, "container_name: database")})
    main.sh(f"docker-compose up -d; docker create --name old {BOX} {IDLE}; docker run -d --name other {BOX} {IDLE}")
    main.up()
    main.inside(f"docker start old other; docker run -d --name new {BOX} {IDLE}")
    assert main.rows()["docker:database"]["ports"] == [5432]
    assert "stopped new, old" in main.down()
    assert desk.running() == {"database", "other"}


def test_ports_return_after_restarts(desk):
    fix = both(desk, QUICK)[1]
    fix.up()
    fix.inside(RUN_DB.replace("-d", "-d --restart always") + "; docker exec db sh -c 'echo fix >/data/owner'")
    get = "until_ok curl -fsS localhost:5432/owner"
    for disturbance in (
        "appswitch app run -- docker restart db",
        "kill -9 $(pgrep -x appswitch-dkr)",
        "kill -9 $(pgrep -x appswitch-app); appswitch app up -d",
        "appswitch down --force; appswitch up; appswitch app up -d",
        "appswitch up --upgrade",
        "appswitch app restart",
    ):
        fix.sh(disturbance)
        assert fix.inside(get) == "fix", disturbance
    dockerd.stop(desk.machine)
    assert "Docker's engine cannot be reached" in fix.refusal_inside("docker ps")
    dockerd.start(desk.machine)
    assert fix.inside(get) == "fix"

    fix.sh("kill -9 $(pgrep -x appswitch-app)")
    assert "stopped the containers db" in fix.down()
    assert desk.running() == set()


def test_a_moved_repository_keeps_its_choice_and_a_duplicate_gets_its_own_data(desk):
    main = desk.project({"app.toml": 'name = "shop"\n' + WORKER})
    review = main.named("review")
    review.up("--docker")
    review.inside("docker volume create data")
    review.down()
    main.sh("cd ..; mv shop moved; cp -r moved twin")
    moved, twin = (Place(desk, main.path.with_name(name), "--as review") for name in ("moved", "twin"))
    moved.up()
    assert moved.inside("docker volume ls -q") == "data"
    moved.down()
    twin.up("--docker")
    assert twin.inside("docker volume ls -q") == ""


def test_a_part_may_be_called_docker(desk):
    main = desk.project({"app.toml": WORKER.replace("worker", "docker")})
    main.up("--docker")
    assert main.rows()["docker"]["state"] == "ready"


def test_what_has_no_runner_or_several_hosts_is_refused_only_if_docker_is_asked_for(desk):
    main = desk.project({"app.toml": WORKER})
    fix = main.worktree()
    main.sh("appswitch app export systemd --to units")
    fix.up("--only worker")
    assert fix.inside('echo "[$DOCKER_HOST]"') == "[]"

    main.up("--docker")
    assert "does not have its own Docker yet" in fix.refusal_inside("true")
    assert "only a runner serves" in main.refusal("appswitch app export systemd --to units")
    assert "spread over several hosts" in fix.refusal("appswitch app up -d --only worker")


def test_a_shell_in_the_copy_keeps_its_docker(desk):
    fix = both(desk, {"README": ""})[1]
    fix.up(
        f"--docker -- docker run --name db -p 5432:80 {BOX} {SERVE.replace('httpd -f -h /data', 'httpd -f -h /www')}"
    )
    assert fix.inside("appswitch app up -d &>/dev/null; appswitch app run -- curl -fsS localhost:5432") == "hello"
    assert "docker:db" in fix.inside("appswitch app ps")


def test_a_context_chooses_the_engine_and_podman_is_refused(desk):
    needs.need("podman")
    main = desk.project(QUICK)
    folder = desk.machine.folder
    desk.machine.sh(f"ln -s /run/docker.sock {folder}/other.sock")
    config = f"export DOCKER_CONFIG={main.path}/config"
    main.sh(f"{config}; docker context create other --docker host=unix://{folder}/other.sock; docker context use other")
    main.sh(f"{config}; appswitch app up -d; DOCKER_CONTEXT=other appswitch app run -- docker create {BOX}")
    [status] = desk.home.glob(".local/state/appswitch/docker/*.status")
    assert json.loads(status.read_text())["settings"]["engine"] == f"{folder}/other.sock"
    assert "appswitch-app.copy" in main.sh("docker ps -a --format {{.Labels}}")
    main.down()

    storage = "--root /run/podman-data --storage-driver vfs --cgroup-manager cgroupfs --events-backend none"
    desk.machine.sh(f"podman {storage} system service -t 120 unix://{folder}/podman.sock &>podman.out &")
    desk.machine.until(f"chmod 666 {folder}/podman.sock")
    main = desk.project({"app.toml": WORKER}, "blog")
    podman = f"export DOCKER_HOST=unix://{folder}/podman.sock; appswitch app"
    assert main.sh(f"{podman} run -- printenv DOCKER_HOST").splitlines().count(f"unix://{folder}/podman.sock") == 1
    refusal = main.worktree().refusal(f"{podman} run -- env -u DOCKER_HOST docker -H unix://{folder}/podman.sock ps")
    assert "is Podman's socket" in refusal
    assert "--no-docker" in refusal
    assert "is Podman's socket" in main.refusal(f"{podman} up -d --docker")


def test_a_released_runner_is_replaced_and_its_switch_serves(desk, appswitch_command, public):
    released = Versions(appswitch_command, public).released(ORDINARY)
    fix = both(desk, {"app.toml": WORKER})[1]
    fix.sh(f"appswitch down || true; {released} app up -d")
    assert "stopping" not in fix.up()  # nothing shows that the project uses Docker
    assert fix.inside("docker ps &>/dev/null || env -u DOCKER_HOST docker ps &>/dev/null || echo refused") == "refused"
    assert "stopping fix.shop first" in fix.up("--docker")
    assert fix.inside(f"docker run -d -p 5432:80 {BOX} httpd -f -h /www; until_ok curl -fsS [::1]:5432").endswith(
        "hello"
    )
    fix.sh(f"{released} app up -d")
    fix.sh("appswitch app down --timeout 0; appswitch down")


@pytest.mark.parametrize("person", [MYSELF, ORDINARY], ids=["root", "user"])
def test_roots_switch_serves_a_copy(desk, person):
    fix = both(
        desk, {"app.toml": 'docker = true\n[web]\nrun = "busybox httpd -f -p 8000"\nready = 8000\n', "me": "fix"}
    )[1]
    desk.machine.up("--socket-mode 0666")
    script = (
        f"docker network create net; docker run -d --network net -p 5432:80 {BOX} httpd -f -h /www; "
        f"docker run --network net --add-host host.docker.internal:host-gateway {CURL} host.docker.internal:8000/me; "
        "until_ok curl -fsS localhost:5432"
    )
    variables = f"APPSWITCH_RUN_DIR={desk.machine.run_dir} XDG_STATE_HOME=/dev/shm/{person.uid}"
    code, output = fix.attempt(f"export {variables}; {fix.run_line(script)}", person)
    desk.machine.sh("appswitch down")
    assert (code, "fixhello" in output, desk.running()) == (0, True, set()), output


def test_a_container_under_our_runtime_has_its_copys_port(docker):
    folder = docker.folder / "shop"
    folder.mkdir()
    (folder / "app.toml").write_text(QUICK["app.toml"])
    (folder / "docker-compose.yml").write_text(compose_file(PORT, "runtime: appswitch"))
    for name in ("one", "two"):
        script = f'docker-compose up -d; docker-compose exec -T db sh -c "echo {name} >/data/owner"'
        docker.sh(f"cd shop; appswitch app up -d --as {name}; appswitch app run --as {name} -- sh -ec '{script}'")
    for name in ("one", "two"):
        assert docker.until(f"cd shop; appswitch app run --as {name} -- curl -fsS localhost:5432/owner") == name
    docker.sh("appswitch app down --all")
