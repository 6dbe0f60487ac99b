"""How much memory is left, by the files of a machine and of its control groups that a test has written."""

from pathlib import Path

from appswitch.linux.host.memory import Headroom, groups, headrooms
from appswitch.trap.memory import first_low

MIB = 1 << 20


def group(path: Path, limit: str, used: int, **stat: int) -> str:
    path.mkdir(exist_ok=True)
    (path / "memory.max").write_text(f"{limit}\n")
    (path / "memory.current").write_text(f"{used}\n")
    (path / "memory.stat").write_text("".join(f"{name} {value}\n" for name, value in stat.items()))
    return str(path)


def test_the_limits_of_all_ancestor_cgroups_count(tmp_path: Path) -> None:
    own, top = tmp_path / "own", tmp_path / "top"
    own.write_text("4:memory:/elsewhere\n0::/a.slice/b.service\n")
    top.mkdir()
    inner = [group(top / "a.slice", "max", 5 * MIB), group(top / "a.slice/b.service", str(100 * MIB), 40 * MIB)]
    assert groups(str(own), str(top)) == inner[::-1]
    assert groups(str(tmp_path / "none"), str(top)) == []


def test_reclaimable_memory_counts_as_available(tmp_path: Path) -> None:
    machine = tmp_path / "meminfo"
    machine.write_text("MemTotal:    1024 kB\nMemFree:  1 kB\nMemAvailable:  512 kB\nHugePages_Total:       0\n")
    directories = [
        group(tmp_path / "a", str(100 * MIB), 90 * MIB, anon=60 * MIB, active_file=20 * MIB, slab_reclaimable=MIB),
        group(tmp_path / "b", "max", 90 * MIB),
        str(tmp_path / "gone"),
        group(tmp_path / "c", str(100 * MIB), 101 * MIB),
    ]
    found = list(headrooms(directories, str(machine)))
    assert found == [Headroom(MIB, MIB // 2), Headroom(100 * MIB, 31 * MIB), Headroom(100 * MIB, 0)]


def test_the_reserve_is_a_tenth_up_to_32_mib() -> None:
    assert first_low([Headroom(100 * MIB, 10 * MIB), Headroom(1 << 40, 32 * MIB)]) is None
    assert first_low([Headroom(1 << 40, 32 * MIB - 1)]) == Headroom(1 << 40, 32 * MIB - 1)
    assert first_low([Headroom(1 << 40, 1 << 39), Headroom(100 * MIB, 10 * MIB - 1)]) == Headroom(
        100 * MIB, 10 * MIB - 1
    )
