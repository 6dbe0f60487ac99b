"""Programs that SIGPIPE kills, as most in C are."""

import select
import signal
import socket

from scene import LIMIT, Child, listening, main, poll, scene, told


def let_sigpipe_kill() -> None:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)


@scene
def client_reads_why_it_is_refused() -> object:
    """It sends first, and learns only then that the server has said something and closed."""
    server = listening()

    def ask() -> object:
        let_sigpipe_kill()
        client = socket.create_connection(server.getsockname())
        poll(client, LIMIT, select.POLLRDHUP)
        return told(client.send, b"request"), client.recv(100).decode()

    child = Child(ask)
    accepted, _ = server.accept()
    accepted.sendall(b"too many connections")
    accepted.close()
    return child.answer()


@scene
def server_reads_what_its_client_said_last() -> object:
    ours, theirs = socket.socketpair()

    def serve() -> object:
        let_sigpipe_kill()
        server = listening()
        theirs.send(str(server.getsockname()[1]).encode())
        accepted, _ = server.accept()
        poll(accepted, LIMIT, select.POLLRDHUP)
        return told(accepted.send, b"welcome"), accepted.recv(100).decode()

    child = Child(serve)
    port = int(ours.recv(10))
    client = socket.create_connection((listening().getsockname()[0], port))
    client.sendall(b"never mind")
    client.close()
    return child.answer()


if __name__ == "__main__":
    main()
