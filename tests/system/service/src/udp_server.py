"""For an actor: a UDP server that is known by its word."""

from __main__ import echo, udp


def server(port, host="0.0.0.0", word="!"):
    s = udp(port, host)
    echo(s, lambda data: data + word.encode())
    return s
