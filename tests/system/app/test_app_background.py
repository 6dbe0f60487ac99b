"""What a copy does after its start: it rests, notices late ports, serves links, and reports daemons."""

import os
import time
from pathlib import Path

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, own_host
from system.app.folders import browse

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.extended
#: Seconds. A runner that polls does so at least once in this time.
POLL_INTERVAL = 3.5


def context_switches(pid):
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if "ctxt_switches" in line)


def test_an_idle_copy_does_not_wake_up_but_notices_a_late_port(folder_on, own_host):
    shop = folder_on(own_host, "idle", "web: SERVE 5000 & read _ <gate; SERVE 5001\n", "Procfile")
    os.mkfifo(shop.path / "gate")
    shop.app("up", "-d")
    runner = shop.runner()

    def is_at_rest():
        before = context_switches(runner)
        time.sleep(POLL_INTERVAL)
        return context_switches(runner) == before

    assert any(is_at_rest() for _ in range(4))
    (shop.path / "gate").write_text("\n")
    wait_until(lambda: len(shop.ps()["web"]["links"]) == 2, lambda: str(shop.ps()))
    assert browse(own_host, "idle", 5001) == (200, "idle/web#1")


def test_links_lead_to_the_same_copy_as_in_a_browser(folder_on, own_host):
    text = '[web]\nrun = "SERVE {}"\nopen = {}\n[job]\nrun = "cat"\nready = "start"\n'
    front = folder_on(own_host, "front", text.format(3000, '"3100:3000"'))
    back = folder_on(own_host, "back", text.format(3100, 3100))
    for each in (front, back):
        each.app("up", "-d")

    def visit(folder, *urls):
        script = "; ".join(f"curl -s {url}; echo" for url in urls)
        return [line for line in folder.app("run", "--", "sh", "-c", script).stdout.splitlines() if line]

    assert visit(front, "$APPSWITCH_URL", "back.localhost:3100") == ["front/web#1", "back/web#1"]
    assert visit(back, "front.localhost:3100", "localhost:3100") == ["front/web#1", "back/web#1"]
    front.app("down", "web")
    [error] = visit(back, "front.localhost:3100")
    assert "The part web of front is stopped" in error


@pytest.mark.not_in("restart", reason="its set-up starts a server that is about to be stopped")
def test_a_daemon_is_not_ended_without_a_word(folder_on, own_host):
    text = """
        db: setsid -f SERVE 5432; until grep -q listening $EVENTS; do sleep 0.05; done
        job: sleep 600 &
        build: sleep 0.1 &
    """
    shop = folder_on(own_host, "daemons", text, "Procfile")
    shop.start("up", "-d").wait()
    assert shop.wait_state("db", "ready")["detail"] == "its command has left it in the background"
    assert "in the background, which was stopped: run it in" in shop.wait_state("job", "exited")["detail"]
    assert shop.wait_state("build", "exited")["detail"] == "exit code 0"
    assert "it left sleep in the background" in shop.app("logs").stdout
    shop.app("down")
    shop.wait_nothing_left()
