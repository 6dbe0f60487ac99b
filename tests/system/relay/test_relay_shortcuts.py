"""Which conversations take the way past the relay: pure."""

from appswitch.relay.offload.bytecode import KEY
from appswitch.relay.offload.plan import MapEntry, OffloadPlan, map_key
from appswitch.relay.udp.conntrack import FlowTable, UdpFlow

A, B = bytes(range(12)), bytes(range(12, 24))


def conversation(one: str = "1", other: str = "2", key: bytes = A, back: bytes = B) -> UdpFlow:
    flow = UdpFlow(one, 10.0, 5.0)
    flow.keys = [(one, key), (other, back)]
    return flow


def open_both(plan: OffloadPlan) -> UdpFlow:
    flow = conversation()
    assert plan.request(flow) == ["1", "2"]
    plan.set_veth("1", 11)
    plan.set_veth("2", 22)
    return flow


def test_each_direction_waits_for_both_veths_and_for_its_sender() -> None:
    plan, flow = OffloadPlan(), conversation()
    assert plan.request(flow) == ["1", "2"]
    assert plan.request(conversation(key=b"C" * 12, back=b"D" * 12)) == [], "they are being made"
    plan.set_veth("1", 11)
    assert not plan.has_ready("1")
    assert plan.take_ready("1") == []
    plan.set_veth("2", 22)
    assert plan.has_ready("1")
    assert plan.has_ready("2")
    there = plan.take_ready("1")
    assert [entry for found, entry in there if found is flow] == [MapEntry(map_key(11, A), 22)]
    assert len(there) == 2, "of both conversations"
    assert not plan.has_ready("1")
    assert plan.entries(flow) == [MapEntry(map_key(11, A), 22)], "the other direction goes by the relay"
    assert (flow, MapEntry(map_key(22, B), 11)) in plan.take_ready("2")
    assert plan.take_ready("2") == []
    assert plan.remove_flow(flow) == [MapEntry(map_key(11, A), 22), MapEntry(map_key(22, B), 11)]
    assert plan.remove_flow(flow) == plan.entries(flow) == []


def test_a_flow_that_ends_early_never_enters_the_map() -> None:
    plan = OffloadPlan()
    flow = open_both(plan)
    assert plan.remove_flow(flow) == []
    assert plan.take_ready("1") == plan.take_ready("2") == []


def test_a_programs_veth_is_removed_when_it_ends() -> None:
    plan = OffloadPlan()
    plan.remove_flow(open_both(plan))
    plan.remove_program("2")
    again = conversation()
    assert plan.request(again) == ["2"]
    assert not plan.has_ready("1")
    plan.set_veth("2", 33)
    assert plan.take_ready("1") == [(again, MapEntry(map_key(11, A), 33))]


def test_a_program_that_cannot_have_a_veth_uses_the_relay() -> None:
    plan, flow = OffloadPlan(), conversation()
    plan.request(flow)
    plan.set_veth("1", 11)
    plan.set_veth("2", None)
    assert not plan.has_ready("1")
    assert plan.take_ready("1") == []
    assert plan.request(conversation()) == []
    assert plan.request(conversation(other="3")) == ["3"]


def test_a_program_may_talk_to_itself() -> None:
    plan, flow = OffloadPlan(), conversation(other="1")
    assert plan.request(flow) == ["1"]
    plan.set_veth("1", 11)
    assert [entry for _, entry in plan.take_ready("1")] == [MapEntry(map_key(11, A), 11), MapEntry(map_key(11, B), 11)]


def test_keys_of_both_versions_differ() -> None:
    assert map_key(7, A) == KEY.pack(7, 4, A + bytes(24))
    assert map_key(7, bytes(36)) == KEY.pack(7, 6, bytes(36)) != map_key(7, bytes(12))


def test_an_offloaded_conversation_does_not_count_as_idle() -> None:
    seen = {"at": 0.0}
    gone: list[UdpFlow] = []
    flows = FlowTable(lambda _: None, max_per_owner=8, last_seen=lambda _: seen["at"], on_drop=gone.append)

    def fill(start: float) -> None:
        for number in range(10):
            other = flows.create("1", start + number)
            flows.add_hop(other, "1", b"key%d" % (start + number), "there")

    flow = flows.create("1", 0.0)
    flows.add_hop(flow, "1", A, "there")
    flow.offload_countdown, seen["at"] = 1, 100.0
    fill(1.0)
    assert flow not in gone
    assert len(gone) == 2
    # The negative control.
    flow.last_seen = seen["at"] = 0.0
    fill(101.0)
    assert flow in gone
