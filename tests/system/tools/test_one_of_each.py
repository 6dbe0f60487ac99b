"""What the source has once stays there once: shared constants, and the readers of /proc."""

import ast
import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).parents[3] / "src/appswitch"
_NUMBERS = "linux/sockets/sockopt.py"
#: The file that defines each constant.
_CONSTANTS = {
    "DNS_PORT": _NUMBERS,
    "FIRST_EPHEMERAL_PORT": _NUMBERS,
    "IP_PKTINFO": _NUMBERS,
    "SIOCGIFFLAGS": _NUMBERS,
    "SIOCGIFINDEX": _NUMBERS,
    "TCP_CLOSE": _NUMBERS,
    "TCP_LISTEN": _NUMBERS,
}
#: The files of /proc whose text needs parsing. Links such as ns/net and fd/3 are handles, which any module may use.
_PROC_TEXT = re.compile(
    r"/proc/(mounts|meminfo|stat|loadavg|sys/kernel/random/boot_id|(self|thread-self|\d+|\{\})/(task/[^/]+/)?"
    r"(stat|status|comm|cmdline|environ|cgroup|children|loginuid|limits|mountinfo|fd|net/(?!dev$)\w+))"
)
#: These files use such a path, but do not read it.
_PROC_EXCEPTIONS = {
    "__main__.py",  # it writes the process's name
    "root.py",  # it links a sandbox's /dev/fd to it
    "stopped_call.py",  # it tests whether it may list a thread's descriptors
}


@pytest.fixture(scope="module")
def nodes() -> list[tuple[str, ast.AST]]:
    """The names and literals of the source, each with its file."""
    return [
        (str(path.relative_to(SOURCE)), node)
        for path in sorted(SOURCE.rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Name | ast.Constant | ast.JoinedStr)
    ]


def test_a_shared_constant_is_defined_once(nodes: list[tuple[str, ast.AST]]) -> None:
    assigned = {
        (node.id.lstrip("_"), file)
        for file, node in nodes
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    }
    assert {(name, file) for name, file in assigned if name in _CONSTANTS} == set(_CONSTANTS.items())


def test_only_linux_parses_proc(nodes: list[tuple[str, ast.AST]]) -> None:
    readers = {file for file, node in nodes if _PROC_TEXT.fullmatch(_text(node)) and not file.startswith("linux/")}
    assert {file for file in readers if Path(file).name not in _PROC_EXCEPTIONS} == set()


def _text(node: ast.AST) -> str:
    """Return the text of a string literal, with {} for each value in an f-string."""
    if isinstance(node, ast.JoinedStr):
        return "".join(_text(part) or "{}" for part in node.values)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
