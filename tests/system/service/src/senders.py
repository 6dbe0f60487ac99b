"""For actors: a server that is slow to accept, and a client that sends and closes."""

# ruff: noqa: F821  (the names of actor.py)


def slow_listener(port=80, defers=False):
    """Return a listener whose queue has room for two connections."""
    listener = listen(port, backlog=1)
    if defers:
        listener.setsockopt(IPPROTO_TCP, TCP_DEFER_ACCEPT, 600)
    return listener


def collect(listener, count, timeout=TIMEOUT):
    """Return the sorted messages of the next `count` clients that have sent one, or of all within the timeout."""
    messages = []
    while len(messages) < count and select.select([listener], [], [], timeout)[0]:
        with listener.accept()[0] as sock:
            messages += filter(None, [read_all(sock)])
    return sorted(messages)


def send_each(socks, messages):
    for sock, message in zip(socks, messages, strict=True):
        with sock:
            sock.sendall(message.encode())
