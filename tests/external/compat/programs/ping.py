"""iputils ping, to its own host, to a name and to the outside."""

from ..program import Program
from ..scene import Scene

PING = Program("iputils ping", "deb:iputils-ping")
SERVER = ["python3", "-m", "http.server", "80"]


def _ping(scene: Scene, count: int, *words: str) -> None:
    """Fail unless each request gets one reply with its own data."""
    printed = scene.client(["ping", "-c", str(count), "-i", "0.01", "-W", "30", *words], trace=False)
    assert f"{count} packets transmitted, {count} received, 0% packet loss" in printed, printed
    assert "wrong data" not in printed, printed


@PING.case("localhost, a name and the outside: short, 60,000 bytes, and a flood", "deb:python3", udp=True)
def replies(scene: Scene) -> None:
    server = scene.server("web", SERVER, 80)
    outside, address = scene.outside_server(["sleep", "600"])
    for destination in ("127.0.0.1", "::1", "web", address):
        _ping(scene, 3, destination)
        _ping(scene, 3, "-s", "60000", destination)
        _ping(scene, scene.effort.one_after_the_other, "-f", destination)
    scene.stop(server)
    scene.stop(outside)


@PING.case("a name with an IPv6 address", "deb:python3", udp=True)
def ipv6(scene: Scene) -> None:
    server = scene.server("six", [*SERVER, "--bind", "::"], 80, ip="fd00:9::2")
    _ping(scene, 3, "-6", "six" if scene.virtual else "::1")
    scene.stop(server)
