"""Adds a probe to each statement of a module, and to each way past the body of a condition or a loop."""

import ast
from pathlib import Path
from types import CodeType
from typing import NamedTuple

_FLAGS = "__reached__"
_BOOTSTRAP = Path(__file__).with_name("bootstrap.py").read_text()
#: A process maps the file once, and keeps the mapping in an attribute of `sys` that is named after the file.
_PROLOGUE = """
if not hasattr(__import__("sys"), {file!r}):
    exec({bootstrap!r}, {{}})
{flags} = getattr(__import__("sys"), {file!r})
"""


class Statement(NamedTuple):
    """The statement at this line has started."""

    line: int


class Branch(NamedTuple):
    """The condition or loop at this line has entered its body, or has passed it."""

    line: int
    body: range
    is_entered: bool


Probe = Statement | Branch


class ProbedModule:
    """A module's syntax tree with probes. Probe number N sets the byte at `offset` + N."""

    def __init__(self, source: bytes, offset: int = 0) -> None:
        self.probes: list[Probe] = []
        self._offset = offset
        self._tree = ast.parse(source)
        self._visit(self._tree)

    def compile(self, filename: str, flags_file: str, size: int) -> CodeType:
        """Return the module's code, with the line numbers of its source."""
        bootstrap = f"{_BOOTSTRAP}\nsetattr(sys, {flags_file!r}, map_flags({flags_file!r}, {size}))"
        prologue = ast.parse(_PROLOGUE.format(flags=_FLAGS, file=flags_file, bootstrap=bootstrap)).body
        head, rest = _split_head(self._tree.body)
        return compile(ast.Module([*head, *prologue, *rest], []), filename, "exec", dont_inherit=True)

    def _visit(self, node: ast.AST) -> None:
        for clause in (*getattr(node, "handlers", ()), *getattr(node, "cases", ())):
            self._visit(clause)
        for field in ("body", "orelse", "finalbody"):
            if block := getattr(node, field, None):
                setattr(node, field, self._probe_block(block))
        match node:
            case ast.If() | ast.While() | ast.For() | ast.AsyncFor():
                entered, passed = _branches(node.lineno, node.body)
                node.body.insert(0, self._assignment(entered))
                node.orelse.insert(0, self._assignment(passed))
            case ast.ExceptHandler():
                node.body.insert(0, self._assignment(Statement(node.lineno)))
            case ast.Match():
                node.cases = [probed for case in node.cases for probed in self._probe_case(case)]

    def _probe_block(self, block: list[ast.stmt]) -> list[ast.stmt]:
        head, rest = _split_head(block)
        probed = [*head, *(self._assignment(Statement(node.lineno)) for node in head if not _is_docstring(node))]
        for node in rest:
            self._visit(node)
            starts = [*getattr(node, "decorator_list", ()), node]
            probed += [*(self._assignment(Statement(start.lineno)) for start in starts), node]
        return probed

    def _probe_case(self, case: ast.match_case) -> list[ast.match_case]:
        """Return the case, and after it one that never matches, whose guard records that the first was passed."""
        entered, passed = _branches(case.pattern.lineno, case.body)
        case.body.insert(0, self._assignment(entered))
        if case.guard is None and _always_matches(case.pattern):
            return [case]
        [statement] = ast.parse(f"match 0:\n case _ if {_FLAGS}.__setitem__({self._add(passed)}, 1): pass").body
        return [case, *ast.increment_lineno(statement, passed.line - 2).cases]

    def _assignment(self, probe: Probe) -> ast.stmt:
        at = {"lineno": probe.line, "end_lineno": probe.line, "col_offset": 0, "end_col_offset": 0}
        flags, index = ast.Name(_FLAGS, ast.Load(), **at), ast.Constant(self._add(probe), **at)
        return ast.Assign([ast.Subscript(flags, index, ast.Store(), **at)], ast.Constant(1, **at), **at)

    def _add(self, probe: Probe) -> int:
        self.probes.append(probe)
        return self._offset + len(self.probes) - 1


def _branches(line: int, body: list[ast.stmt]) -> tuple[Branch, Branch]:
    lines = range(body[0].lineno, body[-1].end_lineno + 1)
    return Branch(line, lines, is_entered=True), Branch(line, lines, is_entered=False)


def _split_head(block: list[ast.stmt]) -> tuple[list[ast.stmt], list[ast.stmt]]:
    """Split a block after its docstring and its imports from `__future__`, which nothing may precede."""
    count = sum(map(_is_docstring, block[:1]))
    count += sum(isinstance(node, ast.ImportFrom) and node.module == "__future__" for node in block)
    return block[:count], block[count:]


def _is_docstring(node: ast.stmt) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)


def _always_matches(pattern: ast.pattern) -> bool:
    if isinstance(pattern, ast.MatchOr):
        return _always_matches(pattern.patterns[-1])
    return isinstance(pattern, ast.MatchAs) and (pattern.pattern is None or _always_matches(pattern.pattern))
