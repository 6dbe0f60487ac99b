"""Only neighbouring releases work together. Any other is refused with advice, and what runs is not harmed."""

import tempfile
from pathlib import Path

import pytest

from appswitch.control.paths import RunDir
from appswitch.util import release
from support import modes, upgrading
from support.program import wait_until
from support.released import Versions, use
from system.service.loads import roles, status

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)]


def serve(switch, python, name="web"):
    server = switch.run([python, "-m", "http.server", "80"], name=name)
    switch.wait_service(name)
    return server


def assert_served(switch):
    switch.check(["curl", "-fsS", "http://web/"], status=0)


def later_release(public, steps):
    """Install a copy of this version that poses as a later release."""
    place = upgrading.install(Path(tempfile.mkdtemp(dir=public)), f"{90 + steps}.0")
    file = place / "appswitch/util/release.py"
    file.write_text(file.read_text().replace(f"NUMBER = {release.NUMBER}", f"NUMBER = {release.NUMBER + steps}"))
    return place


@pytest.mark.security
def test_an_older_switch_is_told_to_upgrade_and_keeps_serving(new_switch, appswitch_command, public, python):
    switch, versions = new_switch(), Versions(appswitch_command, public, too_old=True)
    use(switch, versions.released)
    switch.up()
    server = serve(switch, python)
    before = roles(switch)

    use(switch, versions.today)
    lines = {("up", "--upgrade"): 1, ("ps",): 1, ("drain", "web"): 1, ("run", "--egress=deny", "--", "true"): 125}
    for line, code in lines.items():
        said = switch.control(*line, status=code).stderr
        assert "runs version 0.8.0, which is too old for this command: upgrade it to 0.9.0 first" in said

    use(switch, versions.released)
    assert roles(switch) == before
    assert [row["state"] for row in switch.services("web")] == ["up"]
    assert_served(switch)

    use(switch, versions.today)
    switch.cli("down", "--force")
    switch.up()
    assert "a version before 0.9.0 left them" in switch.cli("logs")
    switch.cli("down")
    use(switch, versions.released)
    switch.up()
    assert_served(switch)
    server.kill()
    switch.cli("down", "--force")


def test_a_later_release_takes_over_only_programs_that_are_new_enough(new_switch, appswitch_command, public, python):
    switch, versions = new_switch(), Versions(appswitch_command, public)
    use(switch, versions.released)
    switch.up()
    old = serve(switch, python, "old")
    use(switch, versions.today)
    switch.up("--upgrade")
    serve(switch, python)

    following = later_release(public, 1)
    before = roles(switch)
    assert "has started (old): restart them" in upgrading.up(switch, following).errors()
    assert roles(switch) == before
    old.kill()
    wait_until(lambda: len(switch.ask("ps")) == 1, switch.describe)
    assert "is too old for this command" in upgrading.up(switch, later_release(public, 2)).errors()
    assert "now runs version 91.0" in upgrading.up(switch, following).output()
    assert_served(switch)

    assert "now runs version" not in upgrading.up(switch, later_release(public, 3)).output()
    assert status(switch)["version"] == "91.0"


def test_the_previous_release_serves_on_while_its_files_are_replaced(new_switch, appswitch_command, public, python):
    (folder := Path(tempfile.mkdtemp(dir=public))).chmod(0o755)
    switch, versions = new_switch(), Versions(appswitch_command, folder)
    use(switch, versions.released)
    switch.up()
    serve(switch, python)
    versions.replace_files("91.0")
    curl = ["curl", "-fsS", "--unix-socket", RunDir(str(switch.run_dir)).api, "http://localhost/v1/services"]
    request = switch.start(curl, "curl", switch.mode.switch_owner)
    assert (request.wait(), '"web"' in request.output()) == (0, True), switch.describe()
    switch.up("--upgrade")
    assert status(switch)["version"] == "91.0"
    assert_served(switch)
