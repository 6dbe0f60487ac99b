"""The layout of the source and of the tests."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[3]


def test_no_file_imports_a_test_file() -> None:
    """What tests share belongs in a module beside them, or in tests/support."""
    found = []
    for path in (path for folder in ("tests", "bench", "tools") for path in (ROOT / folder).rglob("*.py")):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.Import | ast.ImportFrom):
                names = [getattr(node, "module", None) or "", *(alias.name for alias in node.names)]
                found += [f"{path}: {name}" for name in names if name.rpartition(".")[2].startswith("test_")]
    assert found == []
