"""The map shows each part of a copy as `app ps` does, while parts crash, stop and start, in Chromium and Firefox."""

import json
import os
import random
import shlex
import signal
from collections import Counter, defaultdict
from contextlib import closing, contextmanager

import pytest

from support import modes, seeds
from support.hosts import PATIENCE
from support.modes import MYSELF, ORDINARY
from support.program import wait_until
from support.sshd import SshServer
from system.api.browser import Browser
from system.api.firefox import Firefox
from system.app.fixtures import folder_on, roots_host
from system.app.folders import browse
from system.hosts.conftest import hosts

__all__ = ["folder_on", "hosts", "roots_host"]

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

SHOP = """
    [db]
    run = "SERVE 5432"
    ready = 5432
    [api]
    run = "SERVE 8000"
    ready = 8000
    instances = 2
    [web]
    run = "SERVE 3000"
    open = 3000
    [jobs]
    run = "sleep 1000"
    ready = "start"
"""
GOOD = {"ready", "running", "done"}
WORKING, MILD = {*GOOD, "orphaned"}, {"stopped", "exited"}
BOXES = """Object.fromEntries([...document.querySelectorAll(".box")].map((box) => [
    box.dataset.key.replace("node ", ""),
    [box.getAttribute("aria-label").split(" · ").at(-1)]
        .concat(["red", "amber", "absent"].filter((name) => box.classList.contains(name))),
]))"""


@pytest.fixture
def own_host(hosts):
    """An ordinary user's switch. Each test has its own, because the map would show the flows of earlier ones."""
    [host] = hosts(1, mode=modes.MODES[1])
    host.up("--workers", "1")
    return host


@contextmanager
def opened(kind, host, link):
    """Yield a browser on this host that shows the link. Call this in the host's namespace, and use it only there."""
    home = host.base / f"browser-{len(list(host.base.glob('browser-*')))}"
    home.mkdir()
    with closing(kind(home)) as browser:
        browser.open(link)
        browser.wait("#state", "live")
        yield browser
        assert browser.errors() == []


def on_the_map(kind, host, work, person=ORDINARY):
    """Call `work` with a browser that shows this person's map."""

    def inside():
        with opened(kind, host, link) as browser:
            work(browser)

    ui = host.start([str(host._command(person)), "ui"], "ui", person)
    try:
        link = ui.wait_output(r"(http://\S+)\n")[1]
        host.namespace.call(inside)
        assert ui.errors() == ""
    finally:
        ui.stop()


def listed(folder, *options):
    return json.loads(folder.app("ps", "-o", "json", *options).stdout)


def expected_boxes(rows):
    """Return the text and the looks that the box of each part must have, by the manual."""
    by_label = defaultdict(list)
    for row in rows:
        by_label[row["name"]].append(row)
    boxes = {}
    for label, same in by_label.items():
        states = Counter(row["state"] for row in same)
        named = {state: count for state, count in states.items() if state not in GOOD} or states
        words = sorted(
            state if count == len(same) else f"{count}/{len(same)} {state}" for state, count in named.items()
        )
        boxes[label] = [", ".join(words)]
        if states.keys() - GOOD:
            boxes[label].append("amber" if states.keys() & WORKING or states.keys() <= MILD else "red")
        if not any(row["pid"] for row in same):
            boxes[label].append("absent")
    return boxes


def await_box(browser, label, *wanted):
    wait_until(lambda: browser.value(BOXES).get(label) == list(wanted), lambda: f"{wanted}: {browser.value(BOXES)}")


def await_same_as_ps(browser, folder, *options):
    """Wait until the boxes and the count in the header are those of `app ps`. Return its rows."""
    rows = []

    def is_shown():
        wanted, shown = expected_boxes(rows), browser.value(BOXES)
        down = sum("red" in box or "amber" in box for box in wanted.values())
        alarm = browser.texts("#not-up:not([hidden])")
        return {label: box for label, box in shown.items() if "/" in label} == wanted and alarm == (
            [f"{down} not up"] if down else []
        )

    def has_settled():
        rows[:] = listed(folder, *options)
        try:
            return wait_until(is_shown, str, 6)
        except AssertionError:  # `app ps` itself may have been early
            return False

    wait_until(has_settled, lambda: f"{expected_boxes(rows)} on the map, which has {browser.value(BOXES)}", PATIENCE)
    return rows


def take_step(draw, kind, folder):
    """Crash, stop or start a part of this folder's host. `jobs` is left alone, so that the copy keeps running."""
    rows = [row for row in listed(folder) if row["part"] != "jobs"]
    running, down = ([row for row in rows if bool(row["pid"]) == is_up] for is_up in (True, False))
    kind = "start" if not running else "crash" if kind == "start" and not down else kind
    row = draw.choice(down if kind == "start" else running)
    key = row["part"].partition(".")[0]
    print(kind, row["part"], "on", folder.switch)
    if kind == "start":
        folder.app("up", "-d", *(["--only"] if folder.switch.ask("status")["cluster"] else []), key)
    elif kind == "stop":
        folder.app("down", key)
    else:
        os.killpg(os.getpgid(row["pid"]), signal.SIGKILL)
        folder.wait_state(row["part"], "failed")


def steps(draw, count):
    """Return the kinds of `count` steps, among which each kind occurs."""
    return ["crash", "stop", "start", *draw.choices(["crash", "stop", "start", "start"], k=count - 3)]


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", [Browser, Firefox])
def test_the_map_follows_app_ps_on_one_host(own_host, folder_on, pytestconfig, kind):
    draw = random.Random(seeds.choose(pytestconfig, 1 if kind is Browser else 2))
    folder = folder_on(own_host, "shop", SHOP)
    folder.app("up", "-d")

    def work(browser):
        assert len(await_same_as_ps(browser, folder)) == 5
        for step in steps(draw, 16):
            take_step(draw, step, folder)
            await_same_as_ps(browser, folder)
        os.kill(folder.runner(), signal.SIGKILL)
        assert "orphaned" in {row["state"] for row in await_same_as_ps(browser, folder)}
        folder.app("down")
        wait_until(lambda: not browser.texts(".box"), lambda: f"an empty map: {browser.value(BOXES)}")

    on_the_map(kind, own_host, work)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("kind", "count"),
    [(Firefox, 3), *(pytest.param(kind, 16, marks=pytest.mark.extended) for kind in (Browser, Firefox))],
)
def test_the_map_follows_app_ps_in_a_cluster_through_ssh(hosts, folder_on, pytestconfig, kind, count):
    """An ordinary user runs the copy on two hosts of root's cluster, and looks from a laptop outside it."""
    draw = random.Random(seeds.choose(pytestconfig, count + (kind is Firefox)))
    a, b, laptop = lab = hosts(3, mode=modes.MODES[2])
    a.up("--node-interface", "eth0", "--node-name", "a", "--workers", "1")
    b.up("--join", a.token(), "--node-name", "b", "--workers", "1")
    here, there = (folder_on(host, "shop", SHOP.replace("[jobs]", "[jobs]\n    instances = 1")) for host in (a, b))
    starts = here.start("up", "-d", "--only", "jobs", "web"), there.start("up", "-d", "--only", "jobs", "api", "db")
    assert [start.wait() for start in starts] == [0, 0], starts
    server = SshServer(a, a._command(ORDINARY))
    command = f"HOME={a.work} XDG_STATE_HOME={a.work}/.local/state {server.command} ui --port 8400"
    ssh = ["ssh", "-tt", "-L", "8400:127.0.0.1:8400", "plain", command]
    tunnel = laptop.start(server.with_account(ssh, ORDINARY), "ssh", MYSELF)

    def work():
        with opened(kind, laptop, tunnel.wait_output(r"(http://\S+)\r?\n")[1]) as browser:
            await_same_as_ps(browser, here, "--all-hosts")
            for number, step in enumerate(steps(draw, count)):
                take_step(draw, step, draw.choice([here, there]) if number > 2 else (there, here, here)[number])
                await_same_as_ps(browser, here, "--all-hosts")
            if count > 3:
                lab.split([a], [b])
                browser.wait("[data-key='Problems of the switch']", "hosts that do not answer: b")
                await_box(browser, "shop/db", "missing", "red", "absent")
                lab.heal()

    try:
        laptop.namespace.call(work)
    finally:
        tunnel.stop()
        server.stop()


def arrows(browser, kind=""):
    return {text.partition(" · ")[0] for text in browser.texts(f".arrow{kind} title")}


def await_refusals(browser, *wanted):
    wait_until(lambda: arrows(browser, ".refused") == set(wanted), lambda: f"{wanted}: {browser.texts('.arrow')}")


def run_offered_command(browser, folder, words):
    [line] = wait_until(lambda: [line for line in browser.texts(".command code") if words in line], lambda: words)
    _, command, *arguments = shlex.split(line)
    if command == "app":
        return folder.app(*arguments, cwd=folder.switch.work).stdout
    return folder.switch.cli(command, *arguments)


def test_a_refused_flow_names_the_part_that_had_the_port_last(own_host, folder_on):
    parts = (f'[{name}]\nrun = "SERVE 8000"\nready = 8000\n' for name in ("old", "new"))
    folder = folder_on(own_host, "moved", "".join(parts) + '[jobs]\nrun = "sleep 1000"\nready = "start"')
    for part in ("old", "new"):
        folder.app("up", "-d", "jobs", part)
        folder.app("down", part)
    assert folder.ask("8000", "8001") == ["ConnectionRefusedError"] * 2
    refused = own_host.cli("flows", "--verdict", "refused", "--to", "moved", "-o", "json")
    assert {(row["service"], row["port"]) for row in refused} == {("moved/new", 8000), ("moved", 8001)}


@pytest.mark.extended
@pytest.mark.parametrize("kind", [Browser, Firefox])
def test_refusals_lead_to_the_parts_that_are_down(own_host, folder_on, kind):
    broken = '    [mail]\n    run = "echo no config; exit 3"\n    ready = 2525\n'
    folder = folder_on(own_host, "shop", SHOP + broken)
    folder.app("up", "-d", "db", "api", "web")
    folder.app("down", "api")
    os.killpg(os.getpgid(folder.ps()["db"]["pid"]), signal.SIGKILL)
    folder.wait_state("db", "failed")
    folder.app("up", "-d", "mail", status=1)
    assert folder.ask("3000>5432", "3000>8000") == ["ConnectionRefusedError"] * 2
    assert folder.ask("2525") == ["ConnectionRefusedError"]

    def work(browser):
        await_refusals(browser, "shop/web → shop/db", "shop/web → shop/api", "shop/app-run → shop/mail")
        boxes = browser.value(BOXES)
        assert boxes["shop/db"] == boxes["shop/mail"] == ["failed", "red", "absent"]
        assert boxes["shop/api"] == ["stopped", "amber", "absent"]
        assert "shop" not in boxes
        assert "killed by SIGKILL" in browser.wait("[data-key='Not up'] .row", "shop/db")
        if kind is Browser:
            browser.picture("map-down")

        browser.click('.box[data-key="node shop/mail"]')
        browser.wait("[data-key='Recent flows']", ":2525")
        assert "2525" in run_offered_command(browser, folder, "flows --to")
        assert "no config" in run_offered_command(browser, folder, "app logs")
        browser.click('.box[data-key="node shop/db"]')
        browser.wait("aside h2", "db")
        run_offered_command(browser, folder, "app up")
        await_box(browser, "shop/db", "ready")

    on_the_map(kind, own_host, work)


@pytest.mark.extended
def test_a_visit_to_a_stopped_part_and_a_server_of_app_run(own_host, folder_on):
    folder = folder_on(own_host, "shop", SHOP)
    folder.app("up", "-d", "web", "jobs")
    folder.app("down", "web")
    folder.start("run", "--", *folder.serving(6006))
    own_host.wait_service("shop", 6006)

    def work(browser):
        assert "shop/app-run" in {row["name"] for row in await_same_as_ps(browser, folder)}
        browser.click('.box[data-key="node shop/app-run"]')
        [row] = (row for row in listed(folder) if row["name"] == "shop/app-run")
        browser.wait("[data-key=State]", row["detail"])
        assert browse(own_host, "shop", 3000, ORDINARY.uid)[0] == 503
        await_refusals(browser, "127.0.0.1 → shop/web")

    on_the_map(Browser, own_host, work)


@pytest.mark.extended
def test_a_copy_whose_only_part_has_crashed_stays(own_host, folder_on):
    folder = folder_on(own_host, "notes")
    folder.app("up", "-d", "--", *folder.serving(4000))
    assert browse(own_host, "notes", 4000, ORDINARY.uid)[0] == 200
    [(part, row)] = folder.ps().items()
    os.killpg(os.getpgid(row["pid"]), signal.SIGKILL)
    folder.wait_nothing_left()

    def work(browser):
        await_box(browser, f"notes/{part}", "failed", "red", "absent")
        folder.app("up", "-d")
        await_box(browser, f"notes/{part}", "ready")

    on_the_map(Browser, own_host, work)


@pytest.mark.extended
def test_a_part_that_outlives_its_server_is_marked(own_host, folder_on):
    """A file watcher does that, so `app ps` still calls the part ready."""
    folder = folder_on(own_host, "shop", '[web]\nrun = "SERVE 3000 & echo $! >pid; exec sleep 1000"\nready = 3000')
    folder.app("up", "-d")
    os.kill(int((folder.path / "pid").read_text()), signal.SIGKILL)
    wait_until(lambda: folder.ask("3000") == ["ConnectionRefusedError"], lambda: "a refusal")

    def work(browser):
        browser.wait(".box.amber title", "shop/web · ready, not listening")

    on_the_map(Browser, own_host, work)


@pytest.mark.extended
def test_a_refusal_of_another_hosts_client_leads_to_the_part(hosts, folder_on):
    """The client's host has never run the application, so its switch cannot name the part."""
    a, b = lab = hosts(2, mode=modes.MODES[2])
    lab.up("--workers", "1")
    shop, blog = folder_on(a, "shop", SHOP.replace("SERVE ", "SERVE 0.0.0.0:")), folder_on(b, "blog", SHOP)
    shop.app("up", "-d", "db", "web")
    blog.app("up", "-d", "web")
    b.wait_service("shop", 5432)

    def work(browser):
        browser.wait(".box", "shop/db")
        shop.app("down", "db")
        await_box(browser, "shop/db", "no instance", "amber", "absent")
        assert blog.ask("3000>shop:5432") == ["ConnectionRefusedError"]
        await_refusals(browser, "blog/web → shop/db")

    on_the_map(Browser, b, work)


@pytest.mark.extended
def test_root_sees_that_a_users_part_is_down_but_not_its_state(roots_host, folder_on):
    folder = folder_on(roots_host, "shop", SHOP)
    folder.app("up", "-d")
    folder.app("down", "db")

    def work(browser):
        browser.wait(".box", "shop/web")
        assert browser.value(BOXES)["shop/db"] == ["no instance", "amber", "absent"]
        folder.app("down", "api")
        browser.wait("#not-up", "2 not up")
        assert browser.texts(".frame .title") == ["shop"]
        folder.app("down")
        wait_until(lambda: not browser.texts(".box"), lambda: f"an empty map: {browser.value(BOXES)}")

    on_the_map(Browser, roots_host, work, MYSELF)
