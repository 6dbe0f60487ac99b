"""Which processes count as a container that has outlived its switch, and so are killed."""

from appswitch.switch import unserved_programs


def test_a_container_is_recognised_only_by_its_own_process() -> None:
    program = {"pid": 5, "uid": 0, "name": "web", "vip": "100.64.0.1", "tags": [], "argv": [], "since": 0}

    def matches(record: dict, pid: int) -> int:
        return len(unserved_programs.match([record], {1: {pid: 0}}, set(), lambda *_: True))

    assert [matches(record, pid) for record in (program, program | {"sandbox": 0}) for pid in (5, 6)] == [1, 1, 1, 0]
