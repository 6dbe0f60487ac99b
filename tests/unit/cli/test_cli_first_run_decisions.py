"""What AppSwitch advises where it lacks privileges, and the text of its AppArmor profile."""

import sys
from pathlib import Path

import pytest

from appswitch.cli import logout
from appswitch.linux.host.privileges import Privileges, remedy, with_remedy
from appswitch.linux.isolation import apparmor, apparmor_label

DOCKER = 0xA80425FB  # its default capabilities
CAPS = "--cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE"
APPARMOR = "--security-opt apparmor=unconfined"


@pytest.mark.parametrize(
    ("have", "options"),
    [
        (Privileges(True, DOCKER, container=True), CAPS),
        (Privileges(True, DOCKER), CAPS),
        (Privileges(True, DOCKER, container=True, apparmor_profile="docker-default (enforce)"), f"{CAPS} {APPARMOR}"),
        (Privileges(True, 0, container=True), f"{CAPS} --cap-add NET_RAW --cap-add NET_BIND_SERVICE"),
        (Privileges(True, 0, container=True, has_tun=True), f"{CAPS} --cap-add NET_BIND_SERVICE"),
        (Privileges(False, 0, container=True, seccomp=True), "--security-opt seccomp=unconfined"),
        (Privileges(False, 0, container=True, userns_restricted=True), f"--user 0 {CAPS} {APPARMOR}"),
    ],
)
def test_the_advice_names_all_missing_options(have: Privileges, options: str) -> None:
    assert f"`{options}`" in remedy(have)


def test_under_a_seccomp_profile_root_is_not_told_to_become_a_user() -> None:
    assert "ordinary user" in remedy(Privileges(True, DOCKER))
    assert "ordinary user" not in remedy(Privileges(True, DOCKER, seccomp=True))


@pytest.mark.parametrize("have", [Privileges(True, -1, container=True), Privileges(False, 0, seccomp=True)])
def test_the_error_stays_when_nothing_is_missing(have: Privileges) -> None:
    assert with_remedy("it failed: do this", have) == "it failed: do this"


@pytest.mark.parametrize("path", ["/a*/appswitch", '/a"/appswitch', "/@{HOME}/appswitch", "/a\n/appswitch"])
def test_a_profile_never_matches_other_files(path: str) -> None:
    with pytest.raises(ValueError, match="special to AppArmor"):
        apparmor.profile(path)


@pytest.mark.parametrize(
    ("label", "is_left"),
    [
        ("appswitch (unconfined)", True),
        ("appswitch-0123456789ab (unconfined)", True),
        ("appswitch (enforce)", False),
        ("appswitch (complain)", False),
        ("appswitch-0123456789ab//&other (unconfined)", False),
        ("appswitcher (unconfined)", False),
        ("vscode (unconfined)", False),
        ("unconfined", False),
        ("", False),
    ],
)
def test_only_our_own_profile_is_left(label: str, is_left: bool) -> None:
    assert apparmor_label.is_own_profile(label) == is_left


def test_an_installed_profile_is_not_recommended_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apparmor, "PROFILE_DIR", str(tmp_path))
    monkeypatch.setattr(sys, "argv", ["appswitch/__main__.py"])
    assert "apparmor install" in apparmor.remedy()
    (tmp_path / apparmor.profile_name(apparmor.command_path())).touch()
    assert "instead of `python -m appswitch`" in apparmor.remedy()


@pytest.mark.parametrize(
    ("properties", "is_spared"),
    [
        ("NAutoVTs=6\nKillUserProcesses=no\n", True),
        ("KillUserProcesses=yes\n", False),
        ("KillOnlyUsers=ann\nKillUserProcesses=no\n", False),
        ("", False),
    ],
)
def test_programs_outlive_a_logout_only_if_logind_says_so(properties: str, is_spared: bool) -> None:
    assert logout.spares_processes(properties) == is_spared
