"""`app up --docker` with the newest engine and clients: `make check WHAT=app-docker`."""

import os
import re
import shutil
from pathlib import Path

import pytest

from appswitch.features.docker import endpoints
from appswitch.features.docker.endpoints import ApiCall, ProxyAction
from appswitch.features.docker.names import KINDS
from external.containers.desk import SERVE, SOURCES, WITH_VOLUME
from external.containers.images import BOX
from support import needs

pytestmark = pytest.mark.slow

QUICK = {"app.toml": 'docker = true\n[worker]\nrun = "sleep 3600"\nready = "start"\n'}
#: These have neither names nor objects of a copy, or are the swarm's, which the manual names as not separated.
PASSED = {"_ping", "auth", "build", "distribution", "exec", "images", "info", "plugins", "session", "version"}
OF_SWARM = {"configs", "nodes", "secrets", "services", "swarm", "tasks"}


def specified_endpoints() -> set[str]:
    [file] = Path(os.environ["BUILDX_DIR"]).parent.glob(
        "files/usr/share/gocode/src/github.com/docker/*/api/swagger.yaml"
    )
    found, path = set(), ""
    for line in file.read_text().partition("\npaths:\n")[2].splitlines():
        if match := re.fullmatch(r"  (/\S*):", line):
            path = match[1].replace("{name}", "{id}")
        elif match := re.fullmatch(r"    (get|head|post|put|patch|delete):", line):
            found.add(f"{match[1].upper()} {path}")
    return found


def test_the_table_has_each_endpoint_of_the_specification():
    specified = specified_endpoints()
    assert {row for row in endpoints.ENDPOINTS if "/checkpoints" not in row} <= specified  # those are experimental
    for endpoint in specified - endpoints.ENDPOINTS.keys():
        call = ApiCall.parse(*endpoint.split())
        assert call.kind in (PASSED | OF_SWARM) - set(KINDS), endpoint
        assert endpoints.find(call).action is ProxyAction.PASS


def test_buildkit_builds_a_large_context_for_compose(desk):
    service = f"name: shop\nservices:\n  web:\n    build: .\n    command: {SERVE}\n    ports: ['8000:80']\n"
    main = desk.project(QUICK | {"compose.yaml": service, "Dockerfile": f"FROM {BOX}\nCOPY big owner /data/\n"})
    fix = main.worktree()
    plugins = desk.home / ".docker/cli-plugins"
    main.sh(f"mkdir -p {plugins}; ln -sf {os.environ['BUILDX_DIR']}/docker-buildx {plugins}")
    for copy in (main, fix):
        copy.up()
        copy.sh(f"echo {copy.path.name} >owner; head -c 150000000 /dev/zero >big")
        assert "exporting layers" in copy.inside("docker-compose --progress plain up -d --build")
    for copy in (main, fix):
        assert copy.inside("until_ok curl -fsS localhost:8000/owner") == copy.path.name
    main.sh(f"rm {plugins}/docker-buildx")
    peaks = desk.machine.sh("for pid in $(pgrep -x appswitch-dkr); do grep VmHWM /proc/$pid/status; done")
    assert max(map(int, re.findall(r"\d+", peaks))) < 100_000


def test_compose_keeps_an_images_volume_and_names_an_external_one(desk):
    service = f"name: shop\nservices:\n  db:\n    image: {WITH_VOLUME}\n    command: {SERVE}\n"
    external = f"{service}    volumes: ['outer:/outer']\nvolumes: {{outer: {{external: true}}}}\n"
    main = desk.project(QUICK | {"compose.yaml": service, "external.yaml": external})
    fix = main.worktree()
    main.sh("docker volume create outer")
    fix.up()
    recreate = (
        "docker-compose up -d; docker-compose exec -T db touch /data/kept; docker-compose up -d --force-recreate; "
        "docker-compose exec -T db rm /data/kept; docker-compose down -v"
    )
    fix.sh(recreate)
    left_natively = len(desk.real("volume")) - 1
    fix.inside(recreate)
    assert len(desk.real("volume")) == 1 + 2 * left_natively
    assert 'external volume "outer" not found' in fix.refusal_inside("docker-compose -f external.yaml up -d")
    assert "run `appswitch app run -- docker volume create outer`" in fix.sh("appswitch app logs")


def test_testcontainers_works(desk):
    library = shutil.copytree(os.environ["TESTCONTAINERS_DIR"], desk.machine.folder / "testcontainers")
    reaper = desk.machine.folder / "reaper"
    reaper.mkdir()
    shutil.copy(SOURCES / "reaper.sh", reaper)
    (reaper / "Dockerfile").write_text(f'FROM {BOX}\nCOPY reaper.sh /\nCMD ["sh", "/reaper.sh"]\n')
    desk.machine.sh(f"DOCKER_BUILDKIT=0 docker build -q -t localhost/reaper:1 {reaper}")
    fix = desk.project(QUICK).worktree()
    fix.up()
    variables = f"PYTHONPATH={library} RYUK_CONTAINER_IMAGE=localhost/reaper:1"
    if os.path.exists("/.dockerenv"):  # the library would otherwise connect to the bridge's gateway
        variables += " TESTCONTAINERS_CONNECTION_MODE=docker_host"
    assert fix.inside(f"{variables} /usr/bin/python3 {desk.sources}/use_testcontainers.py").endswith("hello")


def test_two_worktrees_log_in_and_save_to_their_own_postgresql(desk):
    needs.need("psql")
    chromium = needs.need("chromium")
    main = desk.project({path.name: path.read_text() for path in (SOURCES / "full_stack").iterdir()}, "stack")
    fix = main.worktree()
    browser = main.path.with_name("chromium")
    browser.write_text(f'#!/bin/sh\nexec {chromium} --headless --no-sandbox --remote-debugging-port=0 "$@"\n')
    browser.chmod(0o755)
    titles = "psql -h localhost -U app -Atc 'select title from items' postgres"
    for copy in (main, fix):
        copy.write({"title.txt": f"from {copy.path.name}"})
        copy.up("--docker")
        assert "opened http://localhost:5173" in copy.sh(f"BROWSER={browser} appswitch app browse")
        copy.inside(f"saved() {{ {titles} | grep -q from; }}; until_ok saved")
    fix.down()
    fix.up()
    assert [copy.inside(titles) for copy in (main, fix)] == ["from stack", "from fix"]
