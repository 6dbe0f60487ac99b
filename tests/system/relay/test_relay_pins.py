"""The file in which conversations' instances outlast a process."""

from pathlib import Path

from appswitch.relay.recovery.pins import VALUE_SIZE, Pins, digest

A, B, C = map(digest, (b"a", b"b", b"c"))
ONE, TWO = b"1" * VALUE_SIZE, b"2" * VALUE_SIZE


def reopened(pins: Pins, path: Path, capacity: int = 8) -> Pins:
    pins.close()
    return Pins(str(path), capacity)


def test_remaining_pins_are_found_by_the_next_process(tmp_path: Path) -> None:
    pins = Pins(str(path := tmp_path / "pins"), 8)
    for key in (A, B, C):
        pins.use(key, ONE)
    pins.remove(B)
    pins.use(C, TWO)
    pins.release(C)
    pins = reopened(reopened(pins, path), path)
    assert list(map(pins.get, (A, B, C))) == [ONE, None, TWO]
    pins.close()


def test_churn_evicts_idle_pins_only_and_does_not_grow_the_file(tmp_path: Path) -> None:
    pins = Pins(str(path := tmp_path / "pins"), 2)
    pins.use(A, ONE)
    pins.use(B, ONE)
    pins.release(B)
    size = path.stat().st_size
    for number in range(100):
        pins.use(key := digest(b"%d" % number), TWO)
        pins.release(key)
    pins = reopened(pins, path)
    assert (pins.get(A), pins.get(B), path.stat().st_size) == (ONE, None, size)
    pins.close()


def test_a_former_process_does_not_change_its_successors_file(tmp_path: Path) -> None:
    former = Pins(str(path := tmp_path / "pins"), 8)
    former.use(A, ONE)
    pins = Pins(str(path), 8)
    former.remove(A)
    former.close()
    pins = reopened(pins, path)
    assert pins.get(A) == ONE
    pins.close()


def test_pins_work_without_a_file(tmp_path: Path) -> None:
    pins = Pins(str(tmp_path / "missing/pins"), 8)
    pins.use(A, ONE)
    assert pins.get(A) == ONE
