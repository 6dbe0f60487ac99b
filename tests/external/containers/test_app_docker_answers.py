"""What the differential test cannot show: races, a swarm, and the objects that a worktree has kept."""

import pytest

from external.containers.desk import IDLE
from external.containers.images import BOX

QUICK = {"app.toml": '[worker]\nrun = "sleep 3600"\nready = "start"\n'}


def of_project(project: str, name: str) -> str:
    """Return commands that create a container, a volume and a network, as Compose would in the current folder."""
    label = f"--label com.docker.compose.project={project}"
    return (
        f"docker create {label} --label com.docker.compose.project.working_dir=$PWD --name {name} {BOX}; "
        f"docker volume create {label} {name}; docker network create {label} {name}"
    )


@pytest.mark.slow
@pytest.mark.security
def test_what_a_worktree_has_kept_is_pruned_and_mounted_only_there(desk):
    main = desk.project(QUICK)
    fix = main.worktree()
    fix.sh(of_project("fix", "fix_old"))
    main.sh(of_project("shop", "shop_old"))
    fix.up()
    main.up()
    fix.inside("docker volume create new; docker volume create fix_old")
    [new] = desk.real("volume") - {"fix_old", "shop_old"}
    prune = "docker container prune -f; docker network prune -f; docker volume prune -af || docker volume prune -f"

    main.inside(prune)
    assert (desk.real(), desk.real("network"), desk.real("volume")) == ({"fix_old"}, {"fix_old"}, {"fix_old", new})
    for command in ("volume create fix_old", f"create -v fix_old:/d {BOX}", f"create --mount src={new},dst=/d {BOX}"):
        assert "belongs to another copy" in main.refusal_inside(f"docker {command}")

    main.inside(of_project("shop", "shop_new"))
    fix.inside(prune)
    assert desk.real() == desk.real("network") == desk.real("volume") == {"shop_new"}


@pytest.mark.extended
def test_a_command_may_leave_its_input_unread(desk):
    main = desk.project(QUICK)
    main.up()
    main.inside(f"docker run -d --name box {BOX} {IDLE}")
    tries = "for _ in $(seq 30); do docker exec -i box echo hi </dev/zero || echo failed; done"
    assert main.inside(tries).split() == ["hi"] * 30


@pytest.mark.extended
def test_a_prune_of_single_objects_reports_their_space(desk):
    main = desk.project(QUICK)
    main.up()
    main.inside(f"docker run -v /data {BOX} sh -c 'head -c 3000 /dev/zero >/file; head -c 5000 /dev/zero >/data/file'")
    output = main.inside("for kind in container volume; do docker $kind prune -f --filter 'label!=keep'; done")
    assert [line.split()[-1] for line in output.splitlines() if "reclaimed" in line] == ["3kB", "5kB"]


@pytest.mark.extended
def test_the_main_folder_uses_a_swarms_networks(desk):
    main = desk.project(QUICK)
    main.up()
    main.inside("docker swarm init --advertise-addr 127.0.0.1 --listen-addr 127.0.0.1")
    try:
        main.inside(
            "docker network create -d overlay --attachable mesh; docker network create -d overlay --label keep kept"
        )
        for network in ("host", "bridge", "mesh"):
            create = f"docker service create -d --no-resolve-image --replicas 0 --network {network} --name {network}"
            main.inside(f"{create} {BOX}; docker service rm {network}")
        assert main.inside("docker network prune -f --filter 'label!=keep'").split()[2:] == ["mesh"]
    finally:
        main.sh("docker swarm leave -f")
