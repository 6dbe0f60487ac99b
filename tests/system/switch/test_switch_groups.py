"""Control groups: which unit one belongs to, and what is outside of it."""

import pytest

from appswitch.cli.logout import is_removed_at_logout
from appswitch.linux.isolation.control_groups import ControlGroup


@pytest.mark.parametrize(
    ("path", "unit", "outside"),
    [
        ("/", None, ["/m"]),
        ("/job", None, ["/m"]),
        ("/system.slice/web.service", "web.service", ["/m", "/m/system.slice"]),
        ("/system.slice/web.service/child", "web.service", ["/m", "/m/system.slice"]),
        (
            "/user.slice/user-5.slice/session-3.scope",
            "session-3.scope",
            ["/m", "/m/user.slice", "/m/user.slice/user-5.slice"],
        ),
        ("/user-5.slice/user@5.service/init.scope", None, ["/m", "/m/user-5.slice", "/m/user-5.slice/user@5.service"]),
        (
            "/user@5.service/app.slice/x.service",
            "x.service",
            ["/m", "/m/user@5.service", "/m/user@5.service/app.slice"],
        ),
    ],
)
def test_a_cgroups_unit_and_ancestors(path: str, unit: str | None, outside: list[str]) -> None:
    group = ControlGroup("/m", path)
    assert (group.unit, group.ancestors()) == (unit, outside)
    assert group.is_session == ("session" in path)


def test_only_paths_below_the_session_directory_are_removed_at_logout() -> None:
    session = {"XDG_RUNTIME_DIR": "/run/user/64123"}
    assert is_removed_at_logout("/run/user/64123/appswitch", session, 64123)
    assert not is_removed_at_logout("/run/user/641234/appswitch", session, 64123)
    assert not is_removed_at_logout("/tmp/appswitch-64123", session, 64123)
    assert not is_removed_at_logout("/tmp/appswitch-64123", {}, 64123)
