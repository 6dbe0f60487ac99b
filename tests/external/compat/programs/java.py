"""Java: HttpServer with HttpClient, and channels with a selector, of datagrams, too."""

from ..program import Program
from ..scene import Scene

JAVA = Program("OpenJDK", "deb:openjdk-17-jdk-headless")


def _command(scene: Scene, source: str = "Web.java") -> list[str]:
    # A source file: the compiler runs first, in the same process.
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", str(scene.source(source))]


@JAVA.case("HttpServer, HttpClient")
def http(scene: Scene) -> None:
    server = scene.server("web", [*_command(scene), "serve", f"{scene.work}/blob", "80"], 80)
    scene.loops([*_command(scene), "get", "http://web/blob"])
    scene.stop(server)


@JAVA.case("ServerSocketChannel and SocketChannel with a selector")
def nio(scene: Scene) -> None:
    server = scene.server("pipe", [*_command(scene), "serve-nio", f"{scene.work}/blob", "7000"], 7000)
    scene.loops([*_command(scene), "nio", "pipe:7000"])
    scene.stop(server)


@JAVA.case("SocketChannel, started by a script, to a server that sends one line and closes", needs_tcp=True)
def quick_reply(scene: Scene) -> None:
    command = [scene.python, scene.source("reply_and_close.py"), "7000", scene.client_work / "closed"]
    server = scene.server("greeter", command, 7000)
    times = scene.effort.one_after_the_other
    script = scene.write("client.sh", f"{' '.join(_command(scene, 'LateConnect.java'))} greeter 7000 {times}\n")
    assert scene.client(["sh", script]) == "hello\n" * times, "a reply is missing"
    scene.stop(server)


@JAVA.case("DatagramChannel, DatagramChannel with a selector", udp=True)
def datagrams(scene: Scene) -> None:
    server = scene.server("pieces", [*_command(scene), "serve-datagrams", f"{scene.work}/blob", "7000"], 7000)
    scene.loops([*_command(scene), "datagrams", "pieces:7000"])
    scene.stop(server)
