"""Each copy runs the images that it has built. With BUILDX_DIR, BuildKit's builds go through Buildx."""

import json
import os

import pytest

from external.containers.desk import IDLE, Place
from external.containers.images import BOX

pytestmark = pytest.mark.starts_first

QUICK = {"app.toml": 'docker = true\n[worker]\nrun = "sleep 3600"\nready = "start"\n'}
FILES = {
    "Dockerfile": f"FROM {BOX}\nCOPY code /code\n",
    "child/Dockerfile": "ARG BASE=other\nFROM ${BASE} AS first\nFROM first\nCOPY --from=web /code /copied\n",
    "docker-compose.yml": f"services:\n  web:\n    build: .\n    command: {IDLE}\n",
}
CLASSIC, BUILDKIT = "DOCKER_BUILDKIT=0 docker build", "DOCKER_BUILDKIT=1 docker build"
BUILDERS = [pytest.param(CLASSIC, id="classic"), pytest.param(BUILDKIT, id="buildkit")]
TAGS = "docker images --format {{.Repository}}:{{.Tag}} | grep -v -e '<none>' -e '^localhost/[bs]' | sort"
CODE = "docker run --rm --pull never {} cat /code"
PRIVATE = ".appswitch.invalid"


@pytest.fixture
def copies(desk):
    """A main folder and a worktree that are up, whose file `code` has the folder's name."""
    main = desk.project(QUICK | FILES)
    fix = main.worktree()
    plugins = desk.home / ".docker/cli-plugins"
    if buildx := os.environ.get("BUILDX_DIR"):
        main.sh(f"mkdir -p {plugins}; ln -sf {buildx}/docker-buildx {plugins}")
    before = desk.machine.sh("docker images -q").split()
    for copy in (main, fix):
        copy.write({"code": copy.path.name})
    together(main, "appswitch app up -d", fix, "appswitch app up -d")
    yield main, fix
    desk.machine.sh(f"docker ps -aq | xargs -r docker rm -f; rm -f {plugins}/docker-buildx")
    desk.machine.sh(f"{TAGS} | xargs -r docker rmi; docker image prune -f")
    assert set(before) <= set(desk.machine.sh("docker images -q").split())


def together(first: Place, first_script: str, second: Place, second_script: str) -> None:
    first.sh(f"({first_script}) & other=$!; (cd {second.path}; {second_script}); wait $other")


@pytest.mark.slow
def test_compose_builds_and_runs_each_copys_own_code(copies):
    main, fix = copies
    up = "docker-compose -p shop up -d >&2; docker-compose -p shop exec -T web cat /code"
    assert main.inside(up).endswith("shop")
    assert fix.inside(up).endswith("fix")
    assert main.inside(up).endswith("shop")


@pytest.mark.slow
@pytest.mark.security
def test_a_worktree_cannot_build_on_the_hosts_network(copies):
    main, fix = copies
    host = "$(docker network inspect -f {{.Id}} host)"
    builds = [f"{CLASSIC} --network host", f"{BUILDKIT} --network host", f"{CLASSIC} --network {host}"]
    output = fix.inside("; ".join(f"if {build} .; then exit 1; fi" for build in builds))
    assert output.count("a build on the host's network would have the machine's localhost") >= len(builds), output
    main.inside(f"{CLASSIC} --network host .; {BUILDKIT} --network host .")


@pytest.mark.extended
@pytest.mark.parametrize("build", BUILDERS)
def test_two_copies_build_one_tag_at_once(desk, copies, build):
    main, fix = copies
    since = desk.machine.sh("date +%s.%N")
    script = f"{build} -t web -t localhost:5000/team/web:1 . >output 2>&1 || {{ cat output; exit 1; }}"
    together(main, main.run_line(script), fix, fix.run_line(script))
    events = f"docker events --since {since} --until $(date +%s.%N) --format '{{{{json .}}}}'"
    for copy in copies:
        assert copy.inside(f"{CODE.format('web')}; {CODE.format('localhost:5000/team/web:1')}") == copy.path.name * 2
        assert copy.inside(TAGS).split() == ["localhost:5000/team/web:1", "web:latest"]
        seen = copy.inside(
            "cat output; docker create --name made docker.io/library/web; docker inspect made web; docker ps -a; "
            f"docker history --no-trunc web; docker system df -v; {events}"
        )
        assert PRIVATE not in seen
        assert copy.inside("docker ps -a --filter ancestor=web --format {{.Names}}") == "made"
        assert copy.inside("docker images web --format {{.Repository}}") == "web"
    own = main.inside("docker inspect -f {{.Id}} web")
    tagged = [json.loads(line) for line in desk.machine.sh(f"{events} --filter event=tag").splitlines()]
    assert {each["Actor"]["ID"] for each in tagged if PRIVATE not in each["Actor"]["Attributes"]["name"]} <= {own}


@pytest.mark.extended
@pytest.mark.parametrize("build", BUILDERS)
def test_a_build_starts_from_the_copys_own_tag_or_is_refused(copies, build):
    main, fix = copies
    for copy in copies:
        copy.inside(f"{build} -t web -t base:1 .")
    child = f"{build} --build-arg BASE=base:1 -t child child"
    check = f"{child} >&2; docker run --rm child cat /code /copied"
    assert main.inside(check).endswith("shopshop")
    if build == BUILDKIT and not os.environ.get("BUILDX_DIR"):
        for options in ("", " -q"):
            assert "cannot start from this copy's image" in fix.refusal_inside(child + options)
        built, tagged = fix.inside(f"{build} -q -t other .; docker inspect -f {{{{.Id}}}} other").split()
        assert built == tagged
        assert f"{PRIVATE}/child" not in fix.sh(TAGS)
    else:
        assert fix.inside(check).endswith("fixfix")


@pytest.mark.extended
def test_tag_commit_import_save_and_load_make_private_tags(desk, copies):
    main, fix = copies
    output = fix.inside(
        f"{CLASSIC} -t web .; docker tag web tagged:1; docker create --name made web; docker commit made committed; "
        "docker export made | docker import - imported:1; docker save web tagged:1 | gzip >saved.tgz; "
        "docker rmi -f web tagged:1; docker load -i saved.tgz"
    )
    assert "Loaded image: web:latest" in output
    assert PRIVATE not in output
    assert fix.inside(TAGS).split() == ["committed:latest", "imported:1", "tagged:1", "web:latest"]
    assert fix.inside(CODE.format("tagged:1")) == "fix"
    assert main.inside(f"{TAGS} || true") == ""
    assert "No such image" in main.refusal_inside(CODE.format("web"))
    assert "malformed" in fix.refusal_inside("echo 1 >manifest.json; tar c manifest.json | docker load")
    assert "cannot be read" in fix.refusal_inside("seq 1000 | docker load")
    fix.sh("docker load -i saved.tgz")
    assert main.inside(TAGS).split() == ["tagged:1", "web:latest"]


@pytest.mark.extended
def test_no_copy_removes_what_another_has_built(desk, copies):
    main, fix = copies
    main.inside(f"{CLASSIC} --label kind=test -t web -t only-main .")
    fix.inside(f"{CLASSIC} --label kind=test -t web -t only-fix .; docker tag only-main both")
    assert "this copy has not made it" in fix.refusal_inside("docker rmi -f only-main")
    assert "this copy has not made it" in fix.refusal_inside(f"docker rmi -f {BOX}")
    fix.inside("docker rmi -f $(docker images -q both)")
    assert main.inside(TAGS).split() == ["only-main:latest", "web:latest"]
    fix.inside("docker tag only-main both")
    main.inside("docker rmi -f $(docker images -q web)")
    assert fix.inside(TAGS).split() == ["both:latest", "only-fix:latest", "web:latest"]
    main.inside(f"{CLASSIC} --label kind=test -t web .; docker image prune -af --filter label=kind=test")
    assert main.inside(f"{TAGS} || true") == ""
    assert fix.inside(TAGS).split() == ["both:latest", "only-fix:latest", "web:latest"]
    main.inside(f"{CLASSIC} -t kept .")
    fix.inside("docker create both; docker image prune -af --filter until=1h")
    assert fix.inside(TAGS).split() == ["both:latest", "kept:latest", "only-fix:latest", "web:latest"]
    assert "untagged: web:latest" in fix.inside("docker image prune -af")
    assert fix.inside(TAGS).split() == ["both:latest", "kept:latest"]


@pytest.mark.extended
def test_compose_down_spares_the_main_folders_image(copies):
    main, fix = copies
    main.inside("docker-compose -p shop build")
    built = main.inside(TAGS)
    fix.inside("docker-compose -p shop down --rmi all; docker-compose -p shop up -d")
    fix.inside("docker-compose -p shop down --rmi all")
    assert main.sh(TAGS) == built


@pytest.mark.extended
def test_what_compose_has_built_elsewhere_is_hidden_until_it_is_taken(copies):
    main, fix = copies
    main.inside(f"{CLASSIC} --label com.docker.compose.project=shop -t web .; {CLASSIC} -t plain .")
    assert fix.inside(TAGS) == "plain:latest"
    assert "docker tag web web" in fix.refusal_inside(CODE.format("web"))
    for build in (CLASSIC, BUILDKIT):
        assert "docker tag web:latest web:latest" in fix.refusal_inside(f"{build} --build-arg BASE=plain child")
    assert "was built outside this copy" in fix.inside(CODE.format("plain"))
    assert fix.inside(f"docker tag web web; {CODE.format('web')}") == "shop"


@pytest.mark.extended
def test_a_pull_is_shared_unless_it_would_replace_a_built_image(desk, copies):
    main, fix = copies
    name = "localhost:5000/web:1"
    registry = desk.machine.sh(f"/usr/bin/python3 {desk.sources}/image_registry.py 5000 &>registry.log & echo $!")
    try:
        desk.machine.until("curl -fsS localhost:5000/v2/")
        fix.inside(f"{CLASSIC} -t {name} .")
        advice = fix.refusal_inside(f"docker push {name}")
        assert "is private to this copy" in advice
        main.sh(f"{advice.split('`')[1]}; docker rmi {name}")
        fix.inside(f"docker rmi {name}; docker pull {name}")
        assert main.inside(CODE.format(name)) == "fix"
        fix.inside(f"docker push {name}")
        main.inside(f"{CLASSIC} -t {name} .")
        assert fix.inside(f"docker pull {name} >&2; {CODE.format(name)}").endswith("fix")
        assert main.inside(CODE.format(name)) == "shop"
    finally:
        desk.machine.sh(f"kill {registry}")


@pytest.mark.extended
def test_prune_removes_the_private_tags_of_a_removed_worktree(copies):
    main, fix = copies
    for copy in copies:
        copy.inside(f"{CLASSIC} -t web -t localhost:5000/team/web:1 .")
    fix.down()
    main.sh(f"git worktree remove --force {fix.path}")
    assert "images localhost:5000/team/web:1, web:latest" in main.sh("appswitch app prune")
    main.sh("appswitch app prune --docker")
    assert main.sh(TAGS).split() == ["localhost:5000/team/web:1", "web:latest"]
