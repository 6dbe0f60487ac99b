"""Folders, settings and changes of lists that few sandboxes have."""

from pathlib import Path

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeAllowLists, GetAllowLists
from support import modes, needs

pytestmark = pytest.mark.slow


def test_a_working_folder_must_be_writable_inside(laptop):
    assert "/usr/absent cannot be the working folder" in laptop.refusal("--workdir", "/usr/absent")


def test_what_settings_and_variables_name_is_there(laptop):
    laptop.file(laptop.home / ".gitconfig", "[core]\nexcludesFile = ~/ignored\n")
    laptop.file(laptop.home / "ignored", "*.o\n")
    java = laptop.script(laptop.home / "jdk/bin/java", "echo java")
    env = {"JAVA_HOME": str(laptop.home / "jdk"), "PWD": "/absent"}
    done = laptop.run(f"cat ~/ignored; {java}", env=env)
    assert done.stdout.split() == ["*.o", "java"]


def test_a_linked_repository_cannot_be_replaced(laptop):
    laptop.file(laptop.project / "repository/HEAD", "ref: refs/heads/main\n")
    link = laptop.link(laptop.project / ".git", "repository")
    assert laptop.run("rm .git || echo refused").stdout == "refused\n"
    assert link.is_symlink()


def test_the_switch_checks_requests_about_lists_itself(laptop):
    laptop.actor("--name", "listed", "--egress-allow", "example.test")
    with pytest.raises(SwitchError, match="unlisted"):
        laptop.switch.request(GetAllowLists(target="unlisted"))
    with pytest.raises(SwitchError, match="an allow list"):
        laptop.switch.request(ChangeAllowLists(target="listed", entries=["example.test:99999"]))


@pytest.mark.parametrize("mode", modes.MODES[1:2], ids=str)
def test_no_sandbox_starts_whose_protected_files_cannot_be_watched(new_switch):
    needs.sandboxes()
    needs.writable_sysctls()
    switch = new_switch()
    script = (Path(__file__).parent / "src/without_inotify.sh").read_text()
    command = ["unshare", "--map-current-user", "--keep-caps", "sh", "-c", script, "sh", switch.command_line([])[0]]
    program = switch.start(command, "limited", modes.ORDINARY)
    assert program.wait() == 0, program
    assert "raise fs.inotify.max_user_watches" in program.errors()
    assert "raise fs.inotify.max_user_instances" in program.errors()
    assert "UNPROTECTED" not in program.output()
