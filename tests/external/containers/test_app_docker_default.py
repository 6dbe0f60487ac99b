"""Docker is separate without an option, and no way leads out of a copy by accident."""

import json
import shlex

import pytest

from external.containers import dockerd
from external.containers.desk import IDLE, SERVE, Desk, Place
from external.containers.images import BOX

pytestmark = pytest.mark.slow

QUICK = {"app.toml": '[worker]\nrun = "sleep 3600"\nready = "start"\n'}
COMPOSE = f"""
services:
  db:
    image: {BOX}
    command: {SERVE}
    volumes: ["data:/data"]
volumes: {{data: {{}}}}
"""
#: Compose 1 has no key `name`, so the variable gives all checkouts the same project.
NAMED = QUICK | {"docker-compose.yml": COMPOSE, ".env": "COMPOSE_PROJECT_NAME=shop\n"}
FILTERED = 'env -i PATH="$PATH" HOME="$HOME"'


def proxies(desk: Desk) -> int:
    return int(desk.machine.sh("pgrep -cx appswitch-dkr || true"))


def clone(main: Place, name: str = "review") -> Place:
    main.sh(f"git clone -q . ../{name}")
    return Place(main.desk, main.path.with_name(name), f"--file {main.path.with_name(name)}")


def test_the_proxy_starts_only_for_a_client_or_a_container(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    assert "ocker" not in main.up() + fix.up() + fix.inside("env | grep APPSWITCH_COVERS || true")
    assert proxies(desk) == 0
    assert "ocker" not in fix.sh("appswitch app logs; appswitch app config; appswitch app prune")

    assert fix.inside("docker ps -q") == ""
    assert proxies(desk) == 1

    label = f"com.docker.compose.project.working_dir={main.path}"
    main.sh(f"docker run -d --label {label} -p 5432:80 {BOX} httpd -f -h /www")
    assert main.inside("until_ok curl -fsS localhost:5432").endswith("hello")
    main.down()
    main.up()
    assert main.inside("curl -fsS localhost:5432") == "hello"


@pytest.mark.security
def test_a_filtered_environment_stays_in_the_copy_even_if_the_engine_starts_later(desk):
    script = f"while sleep 0.1; do if test -e go; then {FILTERED} docker volume ls -q >new && mv new seen; fi; done"
    main = desk.project({"app.toml": '[tox]\nrun = "sh tox.sh"\nready = "start"\n', "tox.sh": script})
    fix = main.worktree()
    main.sh("docker volume create main")
    dockerd.stop(desk.machine)
    try:
        fix.up()
        assert "Docker's engine cannot be reached" in fix.refusal_inside("docker ps")
    finally:
        dockerd.start(desk.machine)
        desk.machine.until("docker version")
    assert fix.inside(f"{FILTERED} docker volume create fix >/dev/null; {FILTERED} docker volume ls -q") == "fix"
    assert fix.sh(f"APPSWITCH_WITHOUT=launcher {fix.run_line(f'{FILTERED} docker volume ls -q')}") == "fix"

    fix.sh("touch go")
    assert desk.machine.until(f"cat {fix.path}/seen") == "fix"
    assert fix.sh("docker volume ls -q").split()[-1] == "main"


@pytest.mark.security
def test_a_second_clone_gets_a_prefix(desk):
    main = desk.project(NAMED)
    main.inside("docker-compose up --no-start; docker-compose down")
    review = clone(main)
    assert "has its own Docker containers and volumes, which start empty" in review.inside("docker-compose down -v")
    assert desk.real("volume") == {"shop_data"}
    assert main.inside("docker volume ls -q").count("shop_data") == 1


@pytest.mark.security
def test_a_clone_is_refused_while_the_owner_is_unclear(desk):
    main = desk.project(NAMED)
    main.sh("docker volume create --label com.docker.compose.project=shop shop_data")
    review = clone(main)
    review.sh("git remote remove origin; find . -maxdepth 2 -exec touch -d tomorrow {} +")
    refusal = review.refusal_inside("docker-compose down -v")
    assert "has volumes that are older than this folder" in refusal
    assert "--as NAME" in refusal
    review.named("trial").inside("docker-compose down -v")
    assert desk.real("volume") == {"shop_data"}


@pytest.mark.security
def test_a_worktree_keeps_the_project_that_it_had(desk):
    main = desk.project(QUICK | {"docker-compose.yml": COMPOSE})
    fix = main.worktree()
    write = "docker-compose up -d; docker-compose exec -T db sh -c 'echo earlier >/data/owner'; docker-compose down"
    fix.sh(write)
    main.sh("docker-compose up --no-start")

    assert "keeps those of its Compose project fix" in fix.up()
    main.up()
    assert main.inside("docker volume ls -q") == "shop_data"
    read = "docker-compose up -d &>/dev/null; docker-compose exec -T db cat /data/owner; docker volume ls -q"
    assert fix.inside(read).split() == ["earlier", "fix_data"]
    fix.inside("docker-compose down -v; docker-compose -p shop down -v")
    assert desk.real("volume") == {"shop_data"}


@pytest.mark.security
def test_a_remote_engine_is_refused_only_in_a_worktree(desk):
    main = desk.project(QUICK)
    fix, remote = main.worktree(), "export DOCKER_HOST=tcp://127.0.0.1:9"
    assert "[tcp://127.0.0.1:9]" in main.sh(f"{remote}; {main.run_line('echo [$DOCKER_HOST]')}")
    assert "ocker" not in fix.sh(f"{remote}; appswitch app up -d")
    for command in ("docker ps", f"{FILTERED} docker ps"):
        refusal = fix.refusal_inside(command)
        assert "would share the main folder's containers and data" in refusal
        assert "add --no-docker to `appswitch app up`" in refusal


@pytest.mark.security
def test_a_terminal_with_the_copys_variables_acts_on_that_copy(desk):
    main = desk.project(QUICK)
    fix, hook = main.worktree(), 'export DOCKER_HOST=unix:///run/docker.sock; eval "$(appswitch app env)"'
    main.sh("docker volume create main")
    assert "Cannot connect" in fix.refusal(f"{hook}; docker volume ls")

    script = "appswitch app up -d &>/dev/null; docker volume create fix >/dev/null; docker volume ls -q"
    assert fix.sh(f'{hook}; eval "$(appswitch app env)"; {script}; echo $APPSWITCH_APP').split() == ["fix", "fix.shop"]
    assert "stopping" not in fix.sh(f"{hook}; appswitch app up -d")
    assert (
        fix.sh(f"{hook}; cd {main.path}; {main.run_line('docker volume ls -q >seen')} 2>/dev/null; cat seen") == "main"
    )
    socket = json.loads(fix.sh("appswitch app env -o json"))["DOCKER_HOST"].removeprefix("unix://")
    fix.inside(f"test {socket} -ef ${{DOCKER_HOST#unix://}}")
    assert "migrations under `appswitch app run`" in fix.sh("appswitch app env")

    fix.up("--no-docker")
    assert fix.sh("appswitch app env | grep -c DOCKER || true") == "0"


@pytest.mark.security
def test_a_worktree_is_not_sent_to_the_main_folders_database(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    main.sh(f"docker run -d -p 5432:80 -p 54322:80 {BOX} {IDLE}; busybox httpd -p 127.0.0.1:5433")
    fix.up()
    call = "curl -s localhost:{} || sleep 1".format
    database, other = fix.inside(f"{call(5432)}; {call(54322)}"), fix.inside(call(5433))
    main.sh("kill $(pgrep -xf 'busybox httpd -p 127.0.0.1:5433')")
    assert database.count("may be the main folder's container") == 2
    assert "--host-ports" not in database
    assert "--host-ports 5433`" in other

    # tox-docker connects to this address, or to localhost if it is empty.
    gateway = "docker inspect -f '[{{.NetworkSettings.Gateway}}]' $(docker run -d -p %d:80 $BOX sleep 60)"
    assert (main.sh(gateway % 5434), fix.inside(gateway % 5432)) == ("[172.17.0.1]", "[]")


@pytest.mark.extended
def test_the_socket_lasts_as_long_as_a_command_and_has_its_own_locks(desk):
    main = desk.project(NAMED | {"app.toml": '[step]\nonce = "true"\n'})
    fix = main.worktree()
    locks = "$XDG_RUNTIME_DIR/docker-compose/shop.pid $XDG_RUNTIME_DIR/shop.pid"
    main.sh(f"mkdir -p $XDG_RUNTIME_DIR/docker-compose; echo main | tee {locks}")
    script = f"sleep 2; echo [$(cat {locks} 2>/dev/null)]; docker ps >/dev/null; echo served"
    assert "[]\nserved" in fix.inside(script)
    assert "[main main]" in main.inside(script)


@pytest.mark.extended
def test_all_releases_behind_a_link_are_one_folder(desk):
    source = desk.project(NAMED)
    source.sh("mkdir -p ../srv/releases; git clone -q . ../srv/releases/1; ln -s releases/1 ../srv/current")
    live = Place(desk, source.path.with_name("srv") / "current")
    live.up()
    live.inside("docker-compose up -d")
    source.sh("git clone -q . ../srv/releases/2; ln -sfn releases/2 ../srv/current")
    assert "stopping" not in live.up()
    live.down()
    assert "start empty" not in live.up()
    assert live.inside("docker volume ls -q") == "shop_data"
    assert desk.real("volume") == {"shop_data"}


@pytest.mark.extended
def test_a_long_state_home_still_separates(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    main.sh("docker volume create main")
    home = f"export XDG_STATE_HOME={shlex.quote(str(main.path.with_name('s' * 100)))}"
    assert "[]" in fix.sh(f"{home}; {fix.run_line('echo [$(docker volume ls -q)]')}")
    assert "short, plain path" in fix.refusal(f"{home}; appswitch app up -d --docker")
