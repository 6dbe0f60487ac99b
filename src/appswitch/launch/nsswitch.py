"""Reads the host's nsswitch.conf(5), and composes the one that programs see if the host's would not work for them.

Programs cannot ask systemd-resolved, because it knows neither the switch's names nor allow lists. Most files go on to
`files` and `dns` when `resolve` is unavailable, and stay as they are. In the others, those two take its place.
"""

import os

PATH = "/etc/nsswitch.conf"
#: openSUSE has its default here.
VENDOR_PATH = "/usr/etc/nsswitch.conf"
#: The action after a source that ends a lookup only if the source is available.
_UNLESS_UNAVAILABLE = b"[!unavail=return]"


def path() -> str:
    return VENDOR_PATH if not os.path.lexists(PATH) and os.path.exists(VENDOR_PATH) else PATH


def read() -> bytes:
    """Return the contents of the host's file, or nothing if it cannot be read."""
    try:
        with open(path(), "rb") as file:
            return file.read()
    except OSError:
        return b""


def sources(text: bytes, database: str) -> list[str] | None:
    """Return the names of a database's sources in their order, or None if the file has no line for it."""
    lines = [entries for line in text.splitlines() if (entries := _entries(line, database)) is not None]
    return [name.decode(errors="replace") for name, _ in lines[-1]] if lines else None


def asks_resolved(text: bytes) -> bool:
    """Return whether the host's programs ask systemd-resolved before they would use /etc/resolv.conf."""
    return [name for name in sources(text, "hosts") or () if name in ("resolve", "dns")][:1] == ["resolve"]


def for_programs(text: bytes) -> bytes:
    """Return the file as programs need it, which is usually `text` itself."""
    return b"".join(map(_line_for_programs, text.splitlines(keepends=True))) if b"resolve" in text else text


def _line_for_programs(line: bytes) -> bytes:
    entries = _entries(line, "hosts") or []
    names = [name for name, _ in entries]
    if b"resolve" not in names or _works_without_resolved(entries):
        return line
    index = names.index(b"resolve")
    replacements = [(name, b"") for name in (b"files", b"dns") if name not in names[:index]]
    later = [entry for entry in entries[index:] if entry[0] not in (b"resolve", b"files", b"dns")]
    words = [word for entry in (*entries[:index], *replacements, *later) for word in entry if word]
    return b"hosts: %b\n" % b" ".join(words)


def _works_without_resolved(entries: list[tuple[bytes, bytes]]) -> bool:
    """Return whether lookups reach /etc/hosts and then DNS, as systemd-resolved would. Other actions may end them."""
    is_direct = [name for name, _ in entries if name in (b"files", b"dns")] == [b"files", b"dns"]
    actions = {name: b"".join(action.lower().split()) for name, action in entries}
    return is_direct and actions[b"resolve"] in (b"", _UNLESS_UNAVAILABLE) and not actions[b"files"]


def _entries(line: bytes, database: str) -> list[tuple[bytes, bytes]] | None:
    """Return each source of a line with its action in brackets, if any. Return None for any other line."""
    name, colon, rest = line.partition(b"#")[0].partition(b":")
    if not colon or name.strip() != database.encode():
        return None
    entries: list[tuple[bytes, bytes]] = []
    while rest:
        words, _, rest = rest.partition(b"[")
        action, _, rest = rest.partition(b"]")
        entries += [(word, b"") for word in words.split()]
        if action and entries:
            entries[-1] = entries[-1][0], b"[%b]" % action
    return entries
