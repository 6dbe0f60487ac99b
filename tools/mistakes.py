"""Puts small mistakes into the source, one at a time, and tells which of them no test notices. As root:

    .venv/bin/python tools/mistakes.py

mistakes.toml says where they are drawn, and which test files concern each source. There are three kinds:

    listed     written down there, one by one
    security   a check is taken out of a function that keeps somebody out, or a part of one
    general    a condition is negated, an operator exchanged, or a statement left out

A test file first runs without mistakes, to see which of its tests pass and come to which places. Then each mistake is
tried with these tests alone, the quickest first. All runs in a copy of the checkout, with processes, a network and a
/tmp of its own. build/mistakes.json tells which test noticed what.
"""

import argparse
import ast
import contextlib
import copy
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = Path("src/appswitch")
RESULTS = ROOT / "build/mistakes.json"
#: For each kind of mistake, the fraction that the tests must detect.
REQUIRED_SHARE = {"listed": 1.0, "security": 1.0, "general": 0.95}

_OPPOSITES = [
    (ast.Lt, ast.LtE),
    (ast.Gt, ast.GtE),
    (ast.Eq, ast.NotEq),
    (ast.In, ast.NotIn),
    (ast.Is, ast.IsNot),
    (ast.And, ast.Or),
    (ast.Add, ast.Sub),
]
_OPERATORS: dict[type, type] = {old: new for pair in _OPPOSITES for old, new in (pair, pair[::-1])}

#: Runs pytest in isolation. The copy is mounted over the checkout, where its .venv expects it. All processes of a run
#: end with this shell.
_SCRIPT = """
mount -t tmpfs tmp /tmp
mount -t tmpfs -o mode=755 run /run
mkdir -p "$0"
mount --no-canonicalize --bind . "$0"
mount -o remount,bind,ro /
ip link set lo up
ip link add eth0 up type veth peer name eth1
ip link set eth1 up
ip address add 192.0.2.1/24 dev eth0
ulimit -d 4000000
cd "$0"
.venv/bin/python -m pytest -q -p pytest_timeout -p mistakes_plugin -p no:cacheprovider --tb=line "$@" || exit
"""
#: Appended to the copy's __init__.py. It uses no file descriptor, so it works in every process of a switch.
_MARK = """
import os as _os
def mark(number, mkdir=_os.mkdir):
    try:
        mkdir(f"/tmp/reached/{number}")
    except OSError:
        pass
"""

Plan = dict[str, Any]
Node = ast.expr | ast.stmt


class Mistake(NamedTuple):
    """A mutation, as in mutation testing: `text` replaces an AST node. `name` stays the same when lines move."""

    name: str
    kind: str
    source: str
    node: Node
    text: str
    tests: list[str]


def general_mutations(node: ast.AST) -> Iterator[tuple[Node, str]]:
    """Yield the general mutations of this node, each as the node to replace and its new text."""
    if isinstance(node, ast.If | ast.While | ast.IfExp):
        yield node.test, f"not ({ast.unparse(node.test)})"
    if isinstance(node, ast.Compare):
        first = _OPERATORS[type(node.ops[0])]()
        yield node, ast.unparse(ast.Compare(node.left, [first, *node.ops[1:]], node.comparators))
    if isinstance(node, ast.BoolOp | ast.BinOp) and type(node.op) in _OPERATORS:
        new = copy.copy(node)
        new.op = _OPERATORS[type(node.op)]()
        yield node, ast.unparse(new)
    if isinstance(node, ast.Raise | ast.AugAssign) or (isinstance(node, ast.Expr) and isinstance(node.value, ast.Call)):
        yield node, "pass"


def security_mutations(node: ast.AST) -> Iterator[tuple[Node, str]]:
    """Yield the mutations that remove a security check from this node."""
    if isinstance(node, ast.If) and isinstance(node.body[-1], ast.Raise | ast.Return | ast.Continue):
        yield node.test, "False"
    if isinstance(node, ast.BoolOp):
        for part in node.values:
            yield part, str(isinstance(node.op, ast.And))
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and "check" in ast.unparse(node.value.func):
        yield node, "pass"


def _nodes(source: str) -> Iterator[tuple[str, Node]]:
    """Yield every node inside a function, with the name of the outermost function."""

    def below(parent: ast.AST, function: str) -> Iterator[tuple[str, Node]]:
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.JoinedStr | ast.Assert | ast.arguments):
                continue
            if function and isinstance(node, Node):
                yield function, node
            yield from below(node, function or (node.name if isinstance(node, ast.FunctionDef) else ""))

    return below(ast.parse((ROOT / PACKAGE / f"{source}.py").read_bytes()), "")


def _name(source: str, function: str, node: Node, text: str) -> str:
    return f"{source} {function}: {ast.unparse(node)[:70]} -> {text[:70]}"


def possible(plan: Plan, kind: str) -> Iterator[Mistake]:
    """Yield all candidate mutations of one kind."""
    seen: Counter[str] = Counter()
    for source, entry in plan["sources"].items():
        nodes, checks = list(_nodes(source)), entry.get("checks", [])
        if missing := set(checks) - {function for function, _ in nodes}:
            sys.exit(f"{source} has no {', '.join(missing)}: correct mistakes.toml")
        for function, candidate in nodes:
            if function in checks if kind == "security" else function not in checks and entry.get("general", True):
                for node, text in security_mutations(candidate) if kind == "security" else general_mutations(candidate):
                    name = _name(source, function, node, text)
                    seen[name] += 1
                    name += f" ({seen[name]})" if seen[name] > 1 else ""
                    yield Mistake(name, kind, source, node, text, entry["tests"])


def listed(plan: Plan) -> Iterator[Mistake]:
    for location, old, text, *tests in plan["listed"]:
        source, _, wanted = location.partition(" ")
        same = [(at, node) for at, node in _nodes(source) if wanted in ("", at) and ast.unparse(node) == old]
        if not same:
            sys.exit(f"{location} has no `{old}`: correct mistakes.toml")
        for function, node in dict(reversed(same)).items():
            name = _name(source, function, node, text)
            yield Mistake(name, "listed", source, node, text, tests or plan["sources"][source]["tests"])


def draw(plan: Plan, seed: int) -> list[Mistake]:
    """Sample mutations by a hash of their names, so that editing the source leaves the rest of the sample unchanged."""
    found = {mistake.name: mistake for mistake in listed(plan)}
    for kind, count in plan["counts"].items():
        others = [mistake for mistake in possible(plan, kind) if mistake.name not in found]
        others.sort(key=lambda mistake: hashlib.sha256(f"{seed} {mistake.name}".encode()).digest())
        found |= {mistake.name: mistake for mistake in others[:count]}
    return list(found.values())


def _span(data: bytes, node: Node) -> tuple[int, int]:
    assert node.end_lineno is not None
    assert node.end_col_offset is not None
    lengths = list(map(len, data.splitlines(keepends=True)))
    return sum(lengths[: node.lineno - 1]) + node.col_offset, sum(lengths[: node.end_lineno - 1]) + node.end_col_offset


def mutated(data: bytes, mistake: Mistake) -> bytes:
    """Return the source with the mutation applied."""
    begin, end = _span(data, mistake.node)
    text = f"({mistake.text})" if isinstance(mistake.node, ast.expr) else mistake.text
    return data[:begin] + text.encode() + data[end:]


def instrumented(data: bytes, nodes: dict[int, Node]) -> bytes:
    """Return the source, instrumented to record the number of each of these nodes when execution reaches it."""
    pieces = []
    for number, node in nodes.items():
        begin, end = _span(data, node)
        call = f"__import__('appswitch').mark({number})"
        if isinstance(node, ast.expr):
            pieces += [(begin, -end, f"({call} or ("), (end, 0, "))")]
        else:
            pieces.append((begin, -len(data), f"{call}; "))
    for at, _, text in sorted(pieces, reverse=True):
        data = data[:at] + text.encode() + data[at:]
    return data


class Copy:
    """A copy of the checkout in which mutations are applied and tested."""

    def __init__(self, path: Path) -> None:
        self._path = path
        shutil.copytree(
            ROOT, path, symlinks=True, ignore=shutil.ignore_patterns(".git", ".*_cache", ".hypothesis", "kernels")
        )
        if (ROOT / ".git").exists():  # without the history, tests with a released version would be skipped
            subprocess.run(["git", "clone", "--quiet", "--bare", ROOT, path / ".git"], check=True)
        self._write("__init__", self._read("__init__") + _MARK.encode())

    def try_all(self, mistakes: list[Mistake], file: str) -> Iterator[tuple[Mistake, str]]:
        """Yield each mutation that a test in this file detects, with the test's name and failure."""
        sites: dict[str, dict[int, Node]] = {}
        for number, mistake in enumerate(mistakes):
            sites.setdefault(mistake.source, {})[number] = mistake.node
        path, _, keywords = file.partition(" ")
        with self._changed({source: instrumented(self._read(source), nodes) for source, nodes in sites.items()}):
            tests = self._run(f"tests/{path}.py", "-k", keywords)
        if not tests:
            print(f"no test has run: {file}")
        for test in tests:
            if test["failure"]:
                print(f"left out, for it fails without a mistake: {test['name']}: {test['failure']}")
        passing = sorted((test for test in tests if not test["failure"]), key=lambda test: test["seconds"])
        for number, mistake in enumerate(mistakes):
            if reaching := [test for test in passing if number in test["reached"]]:
                (self._path / "chosen.json").write_text(json.dumps(reaching))
                with self._changed({mistake.source: mutated(self._read(mistake.source), mistake)}):
                    tried = self._run(f"tests/{path}.py", "--chosen=chosen.json")
                yield from ((mistake, f"{test['name']}: {test['failure']}") for test in tried if test["failure"])

    def _run(self, *args: str) -> list[dict[str, Any]]:
        outcomes_file = self._path / "outcomes.jsonl"
        outcomes_file.write_text("")
        isolated = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", _SCRIPT, str(ROOT)]
        environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": "tools"}
        subprocess.run([*isolated, *args], cwd=self._path, env=environment, stdout=subprocess.DEVNULL)
        return [json.loads(line) for line in outcomes_file.read_text().splitlines()]

    @contextlib.contextmanager
    def _changed(self, sources: dict[str, bytes]) -> Iterator[None]:
        before = {source: self._read(source) for source in sources}
        for source, data in sources.items():
            ast.parse(data)  # a syntax error would count as a detected mutation
            self._write(source, data)
        yield
        for source, data in before.items():
            self._write(source, data)

    def _read(self, source: str) -> bytes:
        return (self._path / PACKAGE / f"{source}.py").read_bytes()

    def _write(self, source: str, data: bytes) -> None:
        """Write a source file and delete its .pyc, which Python would reuse if the mtime and size were unchanged."""
        file = self._path / PACKAGE / f"{source}.py"
        file.write_bytes(data)
        for compiled in file.parent.glob(f"__pycache__/{file.stem}.*.pyc"):
            compiled.unlink()


def _files(mistakes: Iterable[Mistake]) -> list[str]:
    """Return the mutations' test files, ordered by their position in the mutations' lists."""
    positions = sorted((position, file) for mistake in mistakes for position, file in enumerate(mistake.tests))
    last = {file: position for position, file in positions}
    return sorted(last, key=last.__getitem__)


def report(drawn: list[Mistake], noticed: dict[str, str], harmless: dict[str, str]) -> bool:
    """Print the results, and return whether enough mutations were detected."""
    enough = True
    for kind, share in REQUIRED_SHARE.items():
        of_kind = [mistake for mistake in drawn if mistake.kind == kind]
        if not of_kind:
            continue
        good = sum(mistake.name in noticed for mistake in of_kind)
        missed = [mistake for mistake in of_kind if mistake.name not in noticed and mistake.name not in harmless]
        count = good + len(missed)
        print(f"{kind}: {good} of {count} noticed; {len(of_kind) - count} more change no behaviour")
        for mistake in sorted(missed):
            print(f"  {mistake.name}  (line {mistake.node.lineno})")
        enough &= good >= share * count
    return enough


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="by what they are drawn")
    parser.add_argument("--count", type=int, help="draw so many general mistakes, from the named sources alone")
    parser.add_argument("--again", action="store_true", help="try only those that the last run has not noticed")
    parser.add_argument("--kind", choices=REQUIRED_SHARE, help="only mistakes of this kind")
    parser.add_argument("--tests", action="append", metavar="WORD", help="only test files with this in their names")
    parser.add_argument("source", nargs="*", help="only sources that begin so, such as dns/")
    args = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("it takes root, as the tests of users' rights do")
    plan = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
    if args.count:
        chosen = {name: entry for name, entry in plan["sources"].items() if name.startswith(tuple(args.source) or "")}
        plan |= {"listed": [], "sources": chosen, "counts": {"general": args.count}}
    drawn = [mistake for mistake in draw(plan, args.seed) if mistake.source.startswith(tuple(args.source) or "")]
    drawn = [mistake for mistake in drawn if args.kind in (None, mistake.kind)]
    noticed: dict[str, str] = json.loads(RESULTS.read_text()) if args.again and RESULTS.exists() else {}
    RESULTS.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="as-mistakes-") as directory:
        checkout = Copy(Path(directory, "copy"))
        for file in _files(drawn):
            settled = noticed | plan["harmless"]
            left = [mistake for mistake in drawn if file in mistake.tests and mistake.name not in settled]
            if left and any(word in file for word in args.tests or [""]):
                found = {mistake.name: failure for mistake, failure in checkout.try_all(left, file)}
                print(f"{file}: {len(found)} of {len(left)}", flush=True)
                noticed |= found
                RESULTS.write_text(json.dumps(noticed, indent=1))
    return 0 if report(drawn, noticed, plan["harmless"]) else 1


if __name__ == "__main__":
    sys.exit(main())
