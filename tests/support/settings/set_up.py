"""Finds the end of a test's set-up, and calls a function there.

Most tests start their programs themselves, so the set-up includes the first statements of the test's function.
"""

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

#: A statement with one of these words takes a baseline, starts traffic or causes a failure, so the checks have begun.
_CHECKING = re.compile(
    r"\b(assert|before|counters?|status\W\)|role|processes|connect|call|begin_call|send|Load|Traffic|add|kill"
    r"|begin\(f?\W|cut\(|drop|split|\w*reach|hear|ask\(|talk|outcome|attempt|look_?up|real_port\()"
)


def first_check(test: Callable[..., object]) -> int:
    """Return the line of the first statement of a test that is not part of its set-up, or else of its last one."""
    lines, first_line = inspect.getsourcelines(test)
    [function] = ast.parse(textwrap.dedent("".join(lines))).body
    statements = function.body[1:] if ast.get_docstring(function) else function.body
    checks = (
        each for each in statements if isinstance(each, ast.With | ast.Try) or _CHECKING.search(ast.unparse(each))
    )
    return first_line + next(checks, statements[-1]).lineno - 1


@contextmanager
def calling_after_set_up(test: Callable[..., object], action: Callable[[], None]) -> Iterator[None]:
    """Call `action` once, when this thread reaches the first check of `test`."""
    code = inspect.unwrap(test).__code__
    line = first_check(test)

    def trace(frame: FrameType, event: str, _argument: object) -> Callable[..., object] | None:
        if frame.f_code is not code:
            return None
        if event == "line" and frame.f_lineno >= line:
            sys.settrace(None)
            action()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(previous)
