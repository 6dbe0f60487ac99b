"""Which processes count as a container that has outlived its switch, and so are killed."""

from appswitch.switch import unserved_programs


def test_a_container_is_recognised_only_by_its_own_process() -> None:
    program = {"pid": 5, "uid": 0, "name": "web", "vip": "100.64.0.1", "tags": [], "argv": [], "since": 0}

    def matches(record: dict, pid: int) -> int:
        return len(unserved_programs.match([record], {1: {pid: 0}}, set(), lambda *_: True))

    assert [matches(record, pid) for record in (program, program | {"sandbox": 0}) for pid in (5, 6)] == [1, 1, 1, 0]


def test_the_oldest_container_of_a_network_owns_it_except_in_a_pod() -> None:
    base = {"uid": 0, "name": "web", "vip": "100.64.0.1", "tags": [], "argv": [], "sandbox": 1, "pod": False}
    records = [
        base | {"pid": pid, "since": pid, "container": id_} for pid, id_ in ((7, "web"), (6, "side"), (5, "web"))
    ]
    rows = unserved_programs.match(records, {1: {5: 0, 6: 0, 7: 0}}, set(), lambda *_: True)
    assert [row["pid"] for row in rows] == [5, 6]
    assert unserved_programs.joiners(rows) == {"web": rows[1:]}
    assert unserved_programs.joiners(row | {"pod": True} for row in rows) == {}
    assert unserved_programs.joiners([{"sandbox": 1, "since": 0}] * 2) == {}  # as an earlier release has recorded them
