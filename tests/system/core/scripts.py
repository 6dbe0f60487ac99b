"""A script that makes the connects which the compiled core answers."""

CONNECTS = {
    "blocking": "s = socket(); s.connect((web, 80))",
    "not blocking": ("s, _ = begin_call(web, 80); events(s); assert pending_error(s) is None; s.setblocking(True)"),
    "from an IPv6 socket": "s = socket(AF_INET6); s.connect(('::ffff:' + web, 80))",
    "with options before and after": """
s = socket(); s.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 77); s.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1)
s.connect((web, 80)); s.setsockopt(IPPROTO_TCP, TCP_NODELAY, 5); s.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, 3)
assert [s.getsockopt(IPPROTO_TCP, name) for name in (TCP_KEEPIDLE, TCP_NODELAY, TCP_KEEPCNT)] == [77, 1, 3]
assert s.getsockopt(SOL_SOCKET, SO_KEEPALIVE)
""",
    "in an epoll": """
s = None; s = socket(); poller.register(s, select.EPOLLOUT); s.connect((web, 80))
assert poller.poll(TIMEOUT) == [(s.fileno(), select.EPOLLOUT)]; poller.unregister(s)
""",
    "with a dup": """
s = socket(); other = os.dup(s.fileno()); s.connect((web, 80))
assert os.path.sameopenfile(other, s.fileno()); os.close(other)
""",
}
