"""Well-formed input of a secure cluster with one field of another type or size, which altered bytes seldom give."""

from collections.abc import Iterator

import msgpack
import pytest
from fuzz import secure

pytestmark = [pytest.mark.slow, pytest.mark.security]

ODD: list[object] = [None, True, -1, 0, 1 << 16, 1 << 62, (1 << 64) - 1, 0.5, "", "é\n", "247.0.0.1", b"", b"!", [], {}]


def variants(value: object) -> Iterator[object]:
    """With each odd value in each place."""
    yield from ODD
    if isinstance(value, list):
        for place, item in enumerate(value):
            yield from ([*value[:place], other, *value[place + 1 :]] for other in variants(item))
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from (value | {key: other} for other in variants(item))


@pytest.mark.parametrize(
    ("name", "number", "prefix"),
    [("ledger_signed", 0, b"e"), ("ledger_signed", 3, b"r"), ("enrollment_message", 0, b""), ("signed_rows", 0, b"")],
)
def test_odd_fields_are_refused_or_harmless(name: str, number: int, prefix: bytes) -> None:
    target = getattr(secure, name)
    for value in variants(msgpack.unpackb(secure.SEEDS[target][number].removeprefix(prefix))):
        target(prefix + msgpack.packb(value))
