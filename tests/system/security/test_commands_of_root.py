"""Root's commands follow a member's path only with that member's rights."""

import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.cli import key_replacement
from appswitch.cli.commands import run, trust
from appswitch.cli.commands.policy import command as policy_command
from appswitch.cli.parsing.options import Values
from appswitch.cli.profiles import files as profiles
from appswitch.cli.settings import file as settings
from appswitch.control.errors import SwitchError
from appswitch.linux.isolation import mounts, user_reader
from support.modes import MODES, MYSELF, ORDINARY
from support.program import DEADLINE
from support.switch import Switch

pytestmark = [pytest.mark.security, pytest.mark.skipif(MYSELF.uid != 0, reason="two users are needed")]


def link_to_private_file(link: Path, text: str) -> Path:
    """Make a link of the ordinary user to a file that only root may read. Return that file."""
    private = link.with_name("private")
    private.write_text(text)
    private.chmod(0o600)
    link.unlink(missing_ok=True)
    link.symlink_to(private)
    os.lchown(link, ORDINARY.uid, ORDINARY.gid)
    return private


@pytest.mark.slow
@pytest.mark.parametrize("mode", [MODES[2]], ids=str)
def test_allow_reads_a_profile_as_its_user(switch: Switch) -> None:
    profile = switch.work / ".config/appswitch/profiles/job.toml"
    profile.parent.mkdir(parents=True)
    profile.write_text('egress-allow = ["a.test"]')
    switch.run(["sh", "-c", "echo ready; exec sleep 600"], name="job", options=["--profile=job"]).wait_output("ready")
    assert 'egress-allow = ["a.test", "b.test"]' in switch.cli("allow", "job", "b.test")
    private = link_to_private_file(profile, 'egress-allow = ["secret.test"]')
    assert f"change egress-allow in {profile}" in switch.cli("allow", "job", "c.test")
    private.replace(profile)  # now the path has no link
    assert f"change egress-allow in {profile}" in switch.cli("allow", "job", "d.test")


def test_the_file_of_a_user_is_not_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    assert user_reader.read_as(ORDINARY.uid, "/etc/passwd", 4, DEADLINE) == b"root"
    with pytest.raises(PermissionError):
        user_reader.read_as(ORDINARY.uid, "/proc/self/environ", 4, DEADLINE)
    monkeypatch.setattr(mounts, "open_without_magic_links", lambda *_: time.sleep(DEADLINE))
    with pytest.raises(TimeoutError):
        user_reader.read_as(ORDINARY.uid, "/etc/passwd", 4, 0.1)


@pytest.mark.parametrize(
    "read",
    [profiles.read, policy_command._read_policy, trust._read_authority, lambda path: settings.read(path, True)],
    ids=["profile", "policy", "authority", "settings"],
)
def test_a_link_of_a_user_leads_to_no_private_file(read: Callable[[str], object], tmp_path: Path) -> None:
    link_to_private_file(tmp_path / "link", "")
    with pytest.raises(SwitchError, match=f"has a link of user {ORDINARY.uid}"):
        read(str(tmp_path / "link"))


def test_a_trace_follows_no_link_of_a_user(tmp_path: Path) -> None:
    private = link_to_private_file(tmp_path / "link", "kept")
    with pytest.raises(SwitchError, match=f"has a link of user {ORDINARY.uid}"):
        run._start_trace_writer(str(tmp_path / "link"))
    assert private.read_text() == "kept"
    private.unlink()
    with pytest.raises(SwitchError, match=f"has a link of user {ORDINARY.uid}"):
        run._start_trace_writer(str(tmp_path / "link"))
    assert not private.exists()


def test_the_lock_for_keys_overwrites_no_file(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()
    private = link_to_private_file(tmp_path / "state/keys.lock", "kept")
    ORDINARY.give(tmp_path)
    with key_replacement._turn(Values({"--run-dir": [str(tmp_path)]}, [])):
        assert private.read_text() == "kept"
