"""Finds the running programs that a new program's variables name, so that the switch can give it another worker.

Variables may hold secrets. So the switch sends the names and addresses of its programs, and the starting process
answers only with those of them that it finds. native/launcher/peer_names.c does the same in C.
"""

from collections.abc import Iterable, Sequence

_WORD_BYTES = b"abcdefghijklmnopqrstuvwxyz0123456789_.-"
_OTHERS_TO_SPACES = bytes(byte if byte in _WORD_BYTES else ord(" ") for byte in range(256))
_DOMAIN_SUFFIX = ".appswitch"  # `model.identity` is slow to import


def find(running: Sequence[str], values: Iterable[bytes]) -> list[str]:
    """Return those of the `running` names and addresses that are a word in a value. Paths, as in PWD, are skipped."""
    text = b" ".join(value for value in values if not value.startswith(b"/"))
    words = text.lower().translate(_OTHERS_TO_SPACES).decode().split()
    names = {word.rstrip(".").removesuffix(_DOMAIN_SUFFIX) for word in words}
    return [name for name in running if name in names]
