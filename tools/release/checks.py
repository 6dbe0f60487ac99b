"""The checks before a release. tests/system/tools/test_release_checks.py shows that they and CI leave no test out."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

from kernels.plan import MACHINES, PARTS

CHECKOUT = Path(__file__).resolve().parents[2]

#: These soak tests use one core or mostly wait. The others generate load or limit the time of a call.
_LIGHT_SOAK_TESTS = (
    "app-model",
    "app-reconcile",
    "hosts-placement",
    "mixed-features",
    "secure-health",
    "secure-model",
    "secure-tunnel",
    "switch-restarts",
)

#: A check depends on these files only if its `reads` has them. No file imports a test file. A `*` also matches `/`.
_SEPARATE_FILES = (
    *("*.md", "docs/*", "zensical.toml", ".ci/*", ".github/*"),
    *("tests/*/test_*.py", "tests/*/check_*.py", "tests/*/long_*.py"),
)
#: tests/support/policies.py reads this page, and most tests can import that.
_SHARED_PAGE = "docs/installing.md"
#: What a check reads that collects all tests, and what one reads that builds the packages.
_ALL_TESTS = ("tests/*/test_*.py", "*.md", "docs/*", "zensical.toml", ".ci/*", ".github/*")
_PACKAGED = ("*.md", "docs/*")


@dataclass(frozen=True)
class Check:
    """A target of the Makefile, or the part of it that `variables` select.

    A parallel check may run beside other parallel ones. It needs at most one core, and rebuilds nothing that they use.
    `reads` has patterns for the pages and test files that it reads.
    """

    target: str
    part: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    is_parallel: bool = False
    reads: Sequence[str] = ()

    def depends_on(self, file: str) -> bool:
        """Return whether an edit to this file of the checkout outdates the check's result."""
        is_separate = any(fnmatchcase(file, pattern) for pattern in _SEPARATE_FILES)
        return not is_separate or any(fnmatchcase(file, pattern) for pattern in (_SHARED_PAGE, *self.reads))

    @property
    def name(self) -> str:
        return f"{self.target}/{self.part}" if self.part else self.target

    @property
    def command(self) -> list[str]:
        return ["make", self.target, *(f"{name}={value}" for name, value in self.variables.items())]


def make_variables() -> dict[str, str]:
    """Return the defaults of the Makefile's variables that the environment can override."""
    text = (CHECKOUT / "Makefile").read_text().replace("\\\n", " ")
    return dict(re.findall(r"(?m)^(\w+) \?=(.*)", text))


def all_checks() -> list[Check]:
    """Return the checks in the order in which they start. The parallel ones come last, with the longest first."""
    defaults = make_variables()
    settings_tests = [f"{folder}/*" for folder in defaults["SETTINGS_TESTS"].split()]
    engine_tests = {
        "test-new-docker": ["tests/external/containers/test_docker*", "docs/guides/compose.md"],
        "test-new-podman": ["tests/external/containers/test_podman*"],
    }
    checks = [
        Check("demo-cluster"),
        Check("test-extended", reads=_ALL_TESTS),
        Check("test-other-modes", reads=_ALL_TESTS),
        Check(
            "test-no-core",
            "rest",
            {"NO_CORE_TESTS": "other_mode or same_without_core or extended"},
            reads=[f"tests/system/{folder}/*" for folder in ("trap", "hostile", "security")],
        ),
        *(
            Check("test-settings", setting, {"SETTINGS": setting}, reads=settings_tests)
            for setting in defaults["SETTINGS"].split()
        ),
        Check("pythons", reads=["tests/system/sandbox/test_sandbox_leftovers.py"]),
        Check("test-packages", reads=["tests/external/installed/*", *_PACKAGED]),
        Check("test-agents", reads=["tests/external/agents/*"]),
        Check("test-compose", reads=["tests/external/compose/*"]),
        Check("test-nomad", reads=["tests/external/nomad/*", "docs/guides/nomad.md"]),
        Check("test-kubernetes", reads=["tests/external/kubelets/*"]),
        *(
            Check(target, suite, {"ENGINE_SUITES": suite}, reads=files)
            for target, files in engine_tests.items()
            for suite in defaults["ENGINE_SUITES"].split()
        ),
        Check("compat", reads=["docs/guides/worktrees.md"]),
        Check("suites"),
        Check("suites-projects"),
        Check("reloads"),
        Check("test-distro", reads=["tests/external/distro/*", *_PACKAGED]),
        *(_kernel_check(machine, part) for part in PARTS for machine in MACHINES),
        Check("fuzz", is_parallel=True),
        *map(_soak_check, defaults["SOAK_TESTS"].split()),
        Check("differential", is_parallel=True),
        Check("fuzz-traps", is_parallel=True),
    ]
    return sorted(checks, key=lambda check: check.is_parallel)


def _kernel_check(machine: str, part: str) -> Check:
    variables = {"KERNELS_ARGS": f"--machine {machine} --part {part}"}
    return Check(
        "kernels", f"{machine}/{part}", variables, is_parallel=True, reads=re.findall(r"tests/\S+\.py", PARTS[part])
    )


def _soak_check(test: str) -> Check:
    file = Path(test.partition("::")[0])
    part = file.stem.partition("_")[2].replace("_", "-")
    return Check("soak", part, {"SOAK_TESTS": test}, is_parallel=part in _LIGHT_SOAK_TESTS, reads=[str(file)])


def named(checks: Sequence[Check], name: str) -> list[Check]:
    """Return the check of this name, or all of its parts. Raises ValueError if there is none."""
    found = [check for check in checks if f"{check.name}/".startswith(f"{name.rstrip('/')}/")]
    if not found:
        raise ValueError(f"there is no check {name!r}; --list shows their names")
    return found
