"""The ports for which a start command is awaited."""

from appswitch.app.usual_ports import UsualPorts


def test_all_ports_of_the_last_start_are_awaited():
    usual = UsualPorts().after({3000, 5173})
    assert usual.lack({3000, 9000}) == "to listen on port 5173, as it did before (it listens on 9000)"
    assert usual.lack({3000, 5173}) is None
    assert usual.after({3000}).lack({3000}) is None


def test_a_random_number_delays_one_start_at_most():
    usual = UsualPorts().after({3000, 4711})
    assert usual.lack({3000, 4242})
    usual = usual.after({3000, 4242})
    for port in (4001, 4002):
        assert usual.lack({3000}) == "to listen on 2 ports, as it did before"
        assert usual.lack({3000, port}) is None
        usual = usual.after({3000, port})
    assert usual.after({3000, 4002}) == UsualPorts([3000, 4002], [])


def test_a_high_port_is_awaited_by_its_number_from_the_second_time():
    usual = UsualPorts().after({54321})
    assert (usual.lack(()), usual.lack({50000})) == ("to listen", None)
    assert usual.after({54321}).lack({50000})
