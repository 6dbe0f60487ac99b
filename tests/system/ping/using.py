"""What the tests of ping share."""

from pathlib import Path

from appswitch.model.address import pack, unpack
from appswitch.model.identity import ULA
from support.program import wait_until

_SOURCE = (Path(__file__).parent / "src/pinging.py").read_text()
#: Gives an actor `ping`, `flood` and `Pinger`, and leaves its other names as they are.
PINGING = f"exec({_SOURCE!r}, pinging := {{}}); ping, flood, Pinger = map(pinging.get, ('ping', 'flood', 'Pinger'))"
GROUP_RANGE = "net/ipv4/ping_group_range"
ALL_GROUPS, NO_GROUP = "0 2147483647", "1 0"


def as_ipv6(vip):
    """Return the address at which IPv6 clients reach an IPv4 virtual IP."""
    return unpack(ULA + pack(vip)[12:])


def flows(host, client):
    """Return the verdict and the rule of each of a client's pings."""
    rows = host.ask("flows")["flows"]
    return [(row["verdict"], row["rule"]) for row in rows if (row["client"], row["protocol"]) == (client, "icmp")]


def denials(host, client):
    """Return the rules that have denied a client's pings."""
    return [row["rule"] for row in host.ask("denials") if row["client"] == client and not row["port"]]


def await_result(client, call, expected="reply"):
    """Repeat a call until it has this result, because news of other hosts arrive by gossip."""

    def has_result():
        client.begin(call)
        return client.answer().get("value") == expected

    wait_until(has_result, lambda: f"{expected!r} from {call}, not {client(call)!r}")


def echo_requests(packets):
    """Return the echo requests among captured packets."""
    v4 = [each for each in packets if each[0] == 0x45 and (each[9], each[20]) == (1, 8)]
    return v4 + [each for each in packets if each[0] >> 4 == 6 and (each[6], each[40]) == (58, 128)]
