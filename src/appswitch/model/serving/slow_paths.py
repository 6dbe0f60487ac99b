"""Names the calls whose cost grows with a program's size, and the way around each (docs/results/performance.md)."""

from collections.abc import Iterable

#: A connect has listed or searched a large epoll, or has checked many.
EPOLLS = "epolls"
#: A call has searched many descriptors for epolls.
EPOLL_SEARCH = "epoll-search"
#: A call has searched many descriptors for the duplicates of a socket.
DUPLICATES = "duplicates"
#: Very many threads are blocked in calls that the switch has not answered.
WAITING_THREADS = "waiting-threads"
REPORTED_BY_WORKERS = (EPOLLS, EPOLL_SEARCH, DUPLICATES)
#: From this many such threads on, each call of their program takes about twice as long.
MANY_WAITING_THREADS = 500

_MAX_NAMED = 3
_CAUSES = {
    EPOLLS: "each connect to the outside or to another host searches large or many epolls",
    EPOLL_SEARCH: "connects keep searching many descriptors for new epolls",
    DUPLICATES: "connect() or listen() searches many descriptors for duplicates of its socket",
    WAITING_THREADS: "hundreds of threads wait in accept() or connect(), and the kernel goes through them at each call",
}
_REMEDIES = {
    EPOLLS: "keep connections open for reuse, or spread the clients over more processes",
    EPOLL_SEARCH: "reuse one event loop",
    DUPLICATES: "duplicate a socket only after that call, or keep fewer descriptors in one process",
    WAITING_THREADS: "let fewer threads wait there",
}


def warnings(reports: Iterable[tuple[str, str]], *, has_reader: bool) -> list[str]:
    """Return a warning for each path in `reports`, which are pairs of a program's name and a path."""
    programs: dict[str, dict[str, None]] = {}
    for name, path in reports:
        programs.setdefault(path, {})[name] = None
    texts = []
    for path in (path for path in _CAUSES if path in programs):
        names = list(programs[path])
        more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
        remedy = _REMEDIES[path]
        if not has_reader and path != WAITING_THREADS:
            remedy = f"use a switch of root's that has the epoll reader (see `appswitch doctor`), or {remedy}"
        if not has_reader and path == EPOLLS:
            remedy += ". If sockets are added to an epoll before connect(), --trap-epoll helps"
        texts.append(f"{', '.join(names[:_MAX_NAMED])}{more} may be slow, because {_CAUSES[path]}: {remedy}")
    return texts
