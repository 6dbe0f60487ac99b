"""What AppSwitch advises where it lacks privileges, and the text of its AppArmor profile."""

import pytest

from appswitch.linux.host.privileges import Privileges, remedy, with_remedy
from appswitch.linux.isolation import apparmor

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
