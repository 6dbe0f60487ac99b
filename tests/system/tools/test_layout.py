"""The layout of the source and of the tests."""

import ast
from collections import defaultdict
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SOURCE = ROOT / "src/appswitch"


def test_no_file_imports_a_test_file() -> None:
    """What tests share belongs in a module beside them, or in tests/support."""
    found = []
    for path in (path for folder in ("tests", "bench", "tools") for path in (ROOT / folder).rglob("*.py")):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.Import | ast.ImportFrom):
                names = [getattr(node, "module", None) or "", *(alias.name for alias in node.names)]
                found += [f"{path}: {name}" for name in names if name.rpartition(".")[2].startswith("test_")]
    assert found == []


def test_no_two_classes_share_a_name() -> None:
    """The HTTP API's documents are exempt where they describe the class of that name."""
    modules = defaultdict(set)
    for path in SOURCE.rglob("*.py"):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                modules[node.name].add(str(path.relative_to(SOURCE)))
    for name in ("Event", "Flow", "Member", "Policy", "Service"):
        modules[name].remove("switch/api/documents.py")
    assert {name: paths for name, paths in modules.items() if len(paths) > 1} == {}
