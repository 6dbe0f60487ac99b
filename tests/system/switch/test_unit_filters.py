"""Which settings of systemd units cause a refusal. tests/external/installed checks it under a real systemd."""

from pathlib import Path

import pytest

from appswitch.linux.host import systemd_units
from appswitch.model.options import exposure
from appswitch.switch.unit_filters import bypasses
from appswitch.trap.options import ProgramOptions

pytestmark = pytest.mark.security

UNIT = "my-web@1.service"
DENY, RESET = "IPAddressDeny=any", "IPAddressDeny="


@pytest.mark.parametrize(
    ("files", "is_bypassed"),
    [
        ({f"lib/{UNIT}": " IPAddressDeny = \\\n# why\n 10.0.0.0/8"}, True),
        ({"lib/my-web@.service": DENY}, True),
        ({"etc/my-web@.service.d/a.conf": DENY}, True),
        ({"etc/my-.service.d/a.conf": DENY}, True),
        ({"lib/service.d/b.conf": DENY, f"etc/{UNIT}.d/a.conf": RESET}, True),
        ({f"lib/{UNIT}": "RestrictNetworkInterfaces=lo"}, True),
        ({f"lib/{UNIT}": "BindNetworkInterface=vrf0"}, True),
        ({f"lib/{UNIT}": DENY, f"etc/{UNIT}": ""}, False),
        ({f"lib/{UNIT}": DENY, f"etc/{UNIT}.d/a.conf": RESET}, False),
        ({f"lib/{UNIT}.d/a.conf": DENY, f"etc/{UNIT}.d/a.conf": ""}, False),
        ({f"etc/{UNIT}.d/a.conf.old": DENY}, False),
        ({f"lib/{UNIT}": f"#{DENY}\nExecStart=env \\\n{DENY}\n[Install]\n{DENY}"}, False),
        ({f"lib/{UNIT}": "IPAccounting=yes\nSocketBindDeny=any"}, False),
        ({f"lib/{UNIT}": f"{DENY}\nIPAddressAllow=any"}, False),
    ],
)
def test_unit_files_and_drop_ins(tmp_path: Path, files: dict[str, str], is_bypassed: bool) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"[Service]\n{text}\n")
    paths = systemd_units.files_of(UNIT, [f"{tmp_path}/etc", f"{tmp_path}/lib"])
    settings = systemd_units.parse(Path(path).read_text() for path in paths)
    assert len(bypasses({UNIT: settings}, ProgramOptions())) == is_bypassed


def test_slices_count_and_delegated_groups_do_not() -> None:
    text = "1:cpu:/other.slice\n0::/a.slice/a-b.slice/_cpu.service/inner.service\n"
    assert systemd_units.units_in(text) == ["a.slice", "a-b.slice", "cpu.service"]
    assert systemd_units.units_in("0::/\n") == systemd_units.units_in("0::/../a.service\n") == []


def test_egress_deny_does_not_cover_published_ports() -> None:
    units = {UNIT: {"IPAddressDeny": ["any"], "SocketBindDeny": ["any"]}}
    [line] = bypasses(units, ProgramOptions(egress="deny", expose=(exposure.parse("8080:80"),)))
    assert f"published ports would bypass IPAddressDeny= of {UNIT}, SocketBindDeny= of {UNIT}" in line
    assert "remove --forward" in bypasses(units, ProgramOptions(egress="deny", forward=True))[0]
