"""A coverage-guided fuzzer: it mutates inputs, and keeps those that take a new branch (sys.monitoring, PEP 669).

Each branch reports only its first use, so the code under test soon runs at its full speed. The constants of the
functions that an input reaches become tokens, which helps later inputs past comparisons.
"""

import random
import sys
from collections.abc import Callable, Iterable
from types import CodeType
from typing import Self

#: The maximum size of an input in bytes, and the maximum number of mutations that make one from another.
MAX_INPUT, _MAX_MUTATIONS = 4096, 4
_MAX_TOKEN = 32
#: The limits of common integer types.
_BOUNDARIES = (b"\x00", b"\x01", b"\x7f", b"\x80", b"\xff", b"\x00\x00", b"\xff\xff", bytes(4), b"\xff" * 4)
_TOOL = sys.monitoring.PROFILER_ID
_EVENTS = sys.monitoring.events


class Fuzzer:
    """Watches the code in the files below `folder`, as long as its `with` block lasts."""

    def __init__(self, target: Callable[[bytes], None], folder: str, seeds: Iterable[bytes], seed: int) -> None:
        self._target, self._folder = target, folder
        self._random = random.Random(seed)
        self._tokens = list(_BOUNDARIES)
        self.corpus = [*seeds] or [b""]
        self.branches = 0

    def __enter__(self) -> Self:
        sys.monitoring.use_tool_id(_TOOL, "fuzzer")
        sys.monitoring.register_callback(_TOOL, _EVENTS.PY_START, self._on_function)
        for event in (_EVENTS.BRANCH_LEFT, _EVENTS.BRANCH_RIGHT):
            sys.monitoring.register_callback(_TOOL, event, self._on_branch)
        sys.monitoring.set_events(_TOOL, _EVENTS.PY_START | _EVENTS.BRANCH_LEFT | _EVENTS.BRANCH_RIGHT)
        sys.monitoring.restart_events()
        return self

    def __exit__(self, *_: object) -> None:
        sys.monitoring.free_tool_id(_TOOL)

    def _on_branch(self, code: CodeType, *_: int) -> object:
        self.branches += code.co_filename.startswith(self._folder)
        return sys.monitoring.DISABLE

    def _on_function(self, code: CodeType, offset: int) -> object:
        if code.co_filename.startswith(self._folder):
            self._tokens += [token for token in map(_as_token, code.co_consts) if 0 < len(token) <= _MAX_TOKEN]
        return self._on_branch(code, offset)

    def run(self, data: bytes) -> bool:
        """Pass an input to the target, and return whether it has reached new code. It then joins the corpus."""
        before = self.branches
        self._target(data)
        if is_new := self.branches > before:
            self.corpus.append(data)
        return is_new

    def next_input(self) -> bytes:
        data = self._random.choice(self.corpus)
        for _ in range(self._random.randint(1, _MAX_MUTATIONS)):
            data = self._mutated(data)
        return data[:MAX_INPUT]

    def _mutated(self, data: bytes) -> bytes:
        """Insert a piece at some place, or overwrite or replace what is there."""
        choice, below = self._random.choice, self._random.randrange
        at, other = below(len(data) + 1), choice(self.corpus)
        start = below(len(other) + 1)
        changed_byte = bytes([choice((byte ^ 1 << below(8), byte + 1, byte - 1)) & 0xFF for byte in data[at : at + 1]])
        copied = other[start : start + (1 << below(8))]
        piece = choice((self._random.randbytes(1), changed_byte, choice(self._tokens), copied, copied * 16, b""))
        removed = choice((len(piece), len(piece), 0, 1 << below(8)))
        return data[:at] + piece + data[at + removed :]


def _as_token(constant: object) -> bytes:
    match constant:
        case bytes():
            return constant
        case str():
            return constant.encode(errors="replace")
        case int() if constant > 0:
            return constant.to_bytes((constant.bit_length() + 7) // 8)
    return b""
