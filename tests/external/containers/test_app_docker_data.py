"""`app up --data-from` with a real engine: a copy's new volumes start with the data of another copy."""

import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from external.containers.desk import IDLE, SOURCES, Desk, Place
from external.containers.images import BOX
from support import needs

pytestmark = pytest.mark.slow

QUICK = {"app.toml": '[worker]\nrun = "sleep 3600"\nready = "start"\n'}
COMPOSE = f"""
services:
  db:
    image: {BOX}
    container_name: db
    command: {IDLE}
    volumes: ["data:/data", "log:/log"]
volumes: {{data: {{}}, log: {{}}}}
"""
WITH_COMPOSE = {"docker-compose.yml": COMPOSE, "app.toml": '[services]\nonce = "docker-compose up -d"\n'}
VOLUMES = "/run/docker-data/volumes"
FILL = (
    "cd /data; echo main >owner; echo entry >/log/1; mkdir -m 2750 sub; ln owner sub/hard; ln -s /nowhere link; "
    "mkfifo pipe; truncate -s 1G sparse; chown 70:71 . sub owner; chown -h 72:73 link; chmod 700 .; chmod 4640 owner"
)
LIST = "find /data /log | sort | xargs stat -c '%N %F %u:%g %a %h %b %y'; cat /data/owner /log/1"


def in_db(script: str) -> str:
    return f"docker exec db sh -ec {shlex.quote(script)}"


def paused(desk: Desk) -> str:
    return desk.machine.sh("docker ps -f status=paused --format {{.Names}}")


def events(desk: Desk, since: float, selection: str) -> list[str]:
    return desk.machine.sh(f"docker events --since {since} --until 0s {selection} --format {{{{.Action}}}}").split()


def started_main(desk: Desk) -> Place:
    """Return a main folder whose container was started in a plain terminal, and has data."""
    main = desk.project(WITH_COMPOSE)
    main.sh(f"docker-compose up -d; {in_db(FILL)}")
    return main


@contextmanager
def blocked_copying(desk: Desk, place: Place, command: str) -> Iterator[None]:
    """Start a command that copies the main folder's data, and hold it in the middle of that, during the pause."""
    machine = desk.machine
    holder = f"/usr/bin/python3 {desk.sources}/lease_file.py {VOLUMES}/shop_log/_data/1"
    pid = machine.sh(f"rm -f held opened; {holder} & echo $!")
    try:
        machine.until("test -e held")
        in_background(place, command)
        machine.until("test -e opened")
        assert paused(desk) == "db"
        yield
    finally:
        machine.sh(f"kill {pid}")


def in_background(place: Place, command: str) -> None:
    place.sh(f"rm -f code; ( set +e; {command} &>output & echo $! >pid; wait $!; echo $? >code ) &>/dev/null &")


def result(place: Place) -> tuple[int, str]:
    code = place.desk.machine.until(f"grep . {place.path}/code")
    return int(code), (place.path / "output").read_text()


def test_a_worktree_starts_once_with_the_data_of_the_main_folder(desk):
    main = started_main(desk)
    fix, before = main.worktree(), main.sh(in_db(LIST))
    owner = f"{VOLUMES}/shop_data/_data/owner"
    desk.machine.sh(f"""/usr/bin/python3 -c 'import os; os.setxattr("{owner}", "user.type", b"text")'""")
    labels = "--label com.docker.compose.project=blog --label com.docker.compose.volume=data"
    desk.machine.sh(f"docker volume create {labels} blog_data")  # an unrelated project has the same key
    since = time.time()

    output = fix.up("--data-from shop")
    assert "copying the data of shop into fix_data, fix_log" in output
    assert "MB from shop into fix_data, fix_log" in output
    assert "start empty" not in output
    assert fix.inside(f"{in_db(LIST)}; {in_db('echo fix >/data/owner')}") == before
    read = "import os, sys; print(os.getxattr(sys.argv[1], 'user.type'))"
    assert desk.machine.sh(f'/usr/bin/python3 -c "{read}" {VOLUMES}/*--fix_data/_data/owner') == "b'text'"
    assert events(desk, since, "-f event=pause -f event=unpause -f event=pull") == ["pause", "unpause"]
    assert main.sh(in_db(LIST)) == before
    assert len(desk.real()) == 2

    again = "docker-compose down -v; appswitch app up -d --data-from shop; docker-compose up -d"
    assert fix.inside(f"{{ {again}; }} &>/dev/null; {in_db('find /data /log')}").split() == ["/data", "/log"]


@pytest.mark.security
def test_a_sandbox_gets_no_data_and_cannot_ask_for_any(desk):
    main = desk.project(QUICK)
    main.sh("docker volume create data")
    fix, agent = main.worktree(), main.worktree("agent")
    fix.up("--data-from shop")
    assert "a sandbox has no Docker" in agent.refusal("appswitch app up -d --sandbox --data-from shop")
    agent.up("--sandbox")
    assert "changes no settings" in agent.refusal_inside("appswitch app up -d --data-from shop")
    agent.refusal_inside(f"docker run --rm -v data:/data {BOX} true")
    agent.down()
    agent.up("--no-sandbox")  # it is no new worktree any more
    agent.inside("docker create -v data:/data $BOX")
    assert "copying" not in agent.sh("appswitch app logs")


@pytest.mark.extended
def test_it_is_remembered_for_new_worktrees_and_never_for_the_main_folder_or_an_older_one(desk):
    main = desk.project(QUICK)
    old, fix = main.worktree("old"), main.worktree()
    read = "docker run --rm -v data:/data $BOX ls /data"
    old.up()
    fix.up()
    fix.inside("docker run --rm -v data:/data $BOX touch /data/of-fix")
    assert "choose among fix.shop, old.shop, shop" in main.refusal("appswitch app up -d --data-from fax.shop")

    fix.down()  # the source is down
    assert "new worktrees start with the data of fix.shop" in main.up("--data-from fix.shop")
    assert "data-from  fix.shop  all worktrees" in " ".join(main.sh("appswitch app config").split(" "))
    old.up()
    assert (main.inside(read), old.inside(read)) == ("", "")
    main.sh("git worktree move ../fix ../moved")
    new = main.worktree("new")
    new.up()
    assert new.inside(read) == "of-fix"

    main.sh("appswitch app config --unset data-from")
    last = main.worktree("last")
    last.up()
    assert last.inside(read) == ""
    assert "does not have its own Docker volumes" in last.refusal("appswitch app up -d --no-docker --data-from shop")

    main.up("--data-from fix.shop")
    main.sh("git worktree remove --force ../moved; appswitch app prune --docker")
    orphan = main.worktree("orphan")
    assert "is gone: give --data-from another" in orphan.refusal("appswitch app up -d")
    orphan.up("--data-from none")


@pytest.mark.extended
def test_each_way_to_create_a_volume_seeds_it_and_no_existing_one_changes(desk):
    main = desk.project(QUICK)
    names = ("explicit", "implied", "mounted", "existing", "first", "second", "bound", "filled", "retried")
    mounts = {name: f"-v {name}:/{name}" for name in names}
    main.sh(f"docker run --rm {' '.join(mounts.values())} $BOX touch {' '.join(f'/{name}/main' for name in names)}")
    main.sh(f"docker run -d --name both -v first:/first -v second:/second $BOX {IDLE}; docker pause both")
    fix = main.worktree()
    fix.up()
    fix.inside("docker volume create existing")
    assert "none is replaced" in fix.up("--data-from shop")

    def listing(name: str, before: str = "true", mount: str = "") -> str:
        return fix.inside(f"{{ {before}; }} &>/dev/null; docker run --rm {mount or mounts[name]} $BOX ls /{name}")

    assert listing("explicit", "docker volume create explicit") == "main"
    assert listing("mounted", mount="--mount source=mounted,target=/mounted") == "main"
    assert listing("existing", "docker volume create existing") == ""
    assert listing("retried", "! docker create -v retried:/retried -m 1k $BOX") == "main"
    assert listing("unknown", mount="-v unknown:/unknown") == ""
    bound = "mkdir folder; docker volume create -o type=none -o o=bind -o device=$PWD/folder bound"
    assert listing("bound", bound) == ""
    logs = fix.sh("appswitch app logs")
    assert "shop has no volume that matches unknown" in logs
    assert "the volume bound is not seeded" in logs

    fix.inside("docker volume create filled")
    desk.machine.sh(f"cd {VOLUMES}/*--filled/_data; touch own")
    assert listing("filled") == "own"

    in_terminal = f"import pty; pty.spawn({['docker', 'run', '--rm', '-v', 'implied:/x', BOX, 'ls', '/x']})"
    shown = fix.inside(f"/usr/bin/python3 -c {shlex.quote(in_terminal)}")
    assert "appswitch: copying the data of shop into implied" in shown
    assert shown.endswith("main")

    assert listing("first") == "main"  # the other volume of that container is of the same moment
    desk.machine.sh(f"touch {VOLUMES}/second/_data/later")
    assert listing("second") == "main"
    assert paused(desk) == "both"


@pytest.mark.extended
@pytest.mark.parametrize("victim", ["up", "proxy", "runner", "all", "helper"])
def test_the_source_resumes_and_no_partial_volume_is_used_after_a_kill(desk, victim):
    main = started_main(desk)
    fix, before = main.worktree(), main.sh(in_db(LIST))
    proxy = "$(pgrep -x appswitch-dkr)"
    runner = f"$(ps -o ppid= -p {proxy})"
    kill = {
        "up": "kill -9 $(cat pid)",
        "proxy": f"kill -9 {proxy}",
        "runner": f"kill -9 {runner}",
        "all": f"kill -9 $(cat pid) {runner} {proxy}",
        "helper": "docker kill $(docker ps -qf name=appswitch-copier)",
    }
    with blocked_copying(desk, fix, "appswitch app up -d --data-from shop"):
        fix.sh(kill[victim])
        if victim != "up":  # without that, the copying may go on
            desk.machine.until("! docker ps -a | grep -E 'Paused|copier'")
            assert desk.machine.sh(f"find {VOLUMES} -path '*--fix_*/_data/*'") == "" or victim == "helper"
        if victim in ("proxy", "helper"):
            desk.machine.until("! docker volume ls | grep fix_")
    desk.machine.until("! docker ps -a | grep -E 'Paused|copier'")
    assert result(fix)[0] != 0
    fix.up()
    assert (fix.inside(in_db(LIST)), main.sh(in_db(LIST))) == (before, before)


@pytest.mark.extended
def test_progress_is_shown_and_two_copies_take_turns(desk):
    main = started_main(desk)
    fix, other, before = main.worktree(), main.worktree("other"), main.sh(in_db(LIST))
    since = time.time()
    with blocked_copying(desk, fix, "COMPOSE_HTTP_TIMEOUT=5 appswitch app up -d --data-from shop"):
        in_background(other, "appswitch app up -d")
        desk.machine.until(f"grep 'waiting for another copy' {other.path}/output")
        desk.machine.until(f"test $(grep -c 'copied .* MB of .* MB into fix_data' {fix.path}/output) -ge 4")
    assert [result(each)[0] for each in (fix, other)] == [0, 0]
    assert [each.inside(in_db(LIST)) for each in (fix, other)] == [before, before]
    assert events(desk, since, "-f event=pause -f event=unpause") == ["pause", "unpause"] * 2


@pytest.mark.extended
def test_a_source_that_is_resumed_meanwhile_fails_the_copying(desk):
    main = started_main(desk)
    fix = main.worktree()
    with blocked_copying(desk, fix, "appswitch app up -d --data-from shop"):
        main.sh("docker unpause db")
    code, output = result(fix)
    assert code == 1
    assert "was started, resumed or stopped meanwhile" in output
    assert desk.real("volume") == {"shop_data", "shop_log"}


@pytest.mark.extended
@pytest.mark.parametrize("moment", ["before", "meanwhile"])
def test_a_full_disk_leaves_no_volume_and_a_running_source(desk, moment):
    main = started_main(desk)
    main.sh(in_db("head -c 40000000 /dev/urandom >/log/1"))
    fix, digest = main.worktree(), in_db("cat /data/owner /log/1 | md5sum")
    size = desk.machine.sh("df --output=size /run | tail -1")
    try:
        if moment == "before":
            desk.machine.sh("mount -o remount,size=$(( $(df --output=used /run | tail -1) + 20000 ))k /run")
            output = fix.refusal("appswitch app up -d --data-from shop")
        else:
            with blocked_copying(desk, fix, "appswitch app up -d --data-from shop"):
                desk.machine.sh("mount -o remount,size=$(( $(df --output=used /run | tail -1) + 100 ))k /run")
            output = result(fix)[1]
        assert "the data of shop was not copied into fix_data, fix_log" in output
        assert ("too little space left" if moment == "before" else "No space left") in output
        assert (paused(desk), desk.real("volume")) == ("", {"shop_data", "shop_log"})
    finally:
        desk.machine.sh(f"mount -o remount,size={size}k /run")
    fix.up()
    assert fix.inside(digest) == main.sh(digest)


POSTGRES = f"""
services:
  db:
    image: {BOX}
    container_name: db
    user: www
    command: sh /start.sh
    stop_signal: SIGINT
    environment: {{INITDB_OPTIONS: --data-checksums --wal-segsize 1 --waldir /log/wal}}
    ports: ["5432:5432"]
    volumes: ["/usr:/usr:ro", "./start.sh:/start.sh:ro", "data:/tmp", "log:/log"]
volumes: {{data: {{}}, log: {{}}}}
"""


@pytest.mark.extended
def test_postgresql_under_write_load_gives_a_consistent_database(desk):
    needs.need("psql")
    script = (SOURCES / "full_stack/start_db.sh").read_text().replace("--no-sync", "--no-sync $INITDB_OPTIONS")
    main = desk.project(WITH_COMPOSE | {"docker-compose.yml": POSTGRES, "start.sh": script})
    main.sh("docker-compose run --rm -T -u root db sh -c 'touch /log/1; chown www /log'")
    main.up()
    database = "-h 127.0.0.1 -U app postgres"
    main.inside(f"until_ok psql -c '' {database}; pgbench -i -s 2 {database}")
    count = f"psql -Atc 'select count(*) from pgbench_history' {database}"
    # Each checkpoint discards the older log, so the two volumes fit only if they are of the same moment.
    main.write({"checkpoint.sql": "select pg_switch_wal();\ncheckpoint;\n"})
    in_background(main, f"pgbench -n -c 4 -T 600 -b tpcb-like@20 -f checkpoint.sql@1 {database}")
    desk.machine.until(f"test $({count}) -gt 100")
    committed = int(main.sh(count))

    fix = main.worktree()
    with blocked_copying(desk, fix, "appswitch app up -d --data-from shop"):  # between the two volumes
        desk.machine.until(f"test $(grep -c 'copied .* MB of' {fix.path}/output) -ge 2")
    assert result(fix)[0] == 0
    sums = " union ".join(
        f"select sum({column}) from pgbench_{table}"
        for table, column in (("accounts", "abalance"), ("tellers", "tbalance"), ("branches", "bbalance"))
    )
    query = f"psql -Atc '{sums} union select sum(delta) from pgbench_history' {database}"
    *totals, copied = fix.inside(f"until_ok {query}; {count}").split()
    assert len(totals) == 1
    assert int(copied) >= committed
    desk.machine.until(f"test $({count}) -gt {int(main.sh(count))}")  # the load has survived the pause
    assert not (main.path / "code").exists()
    main.sh("kill $(cat pid)")
