"""The checks before a release. tests/system/tools/test_release_checks.py shows that they and CI leave no test out."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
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

#: The gate runs CI's tests in these combinations of settings. An ordinary user cannot have a secure cluster.
_COMBINED_SETTINGS = ("secure+owners+ipv6", "user+delay+restart")
_UPGRADE_UNDER_LOAD = "soak/hosts-upgrade"
PERIODIC = "periodic"


@dataclass(frozen=True)
class Check:
    """A target of the Makefile, or the part of it that `variables` select.

    A parallel check may run beside other parallel ones. It needs at most one core, and rebuilds nothing that they use.
    A periodic check is not part of the gate.
    """

    target: str
    part: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    is_parallel: bool = False
    is_periodic: bool = False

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
    soak_checks = {check.name: check for check in map(_soak_check, defaults["SOAK_TESTS"].split())}
    gate = [
        Check("demo-cluster"),
        soak_checks.pop(_UPGRADE_UNDER_LOAD),
        Check("compat", "quick", {"COMPAT_ARGS": "--quick"}),
        Check("test-no-core", "rest", {"NO_CORE_TESTS": "other_mode or same_without_core or extended"}),
        Check("test-packages"),
        *(_settings_check(settings, SETTINGS_TIERS="not extended") for settings in _COMBINED_SETTINGS),
        Check("test-extended"),
    ]
    periodic = [
        Check("compat", "full"),
        Check("test-tools"),
        Check("test-other-modes"),
        *map(_settings_check, defaults["SETTINGS"].split()),
        *map(Check, ("test-agents", "test-starter", "test-app-docker")),
        *map(Check, ("test-compose", "test-kubernetes", "test-nomad")),
        *(
            Check(target, suite, {"ENGINE_SUITES": suite})
            for target in ("test-new-docker", "test-new-podman")
            for suite in defaults["ENGINE_SUITES"].split()
        ),
        *map(Check, ("suites", "suites-projects", "reloads", "test-distro")),
        *(_kernel_check(machine, part) for part in PARTS for machine in MACHINES),
        Check("fuzz", is_parallel=True),
        *soak_checks.values(),
        Check("differential", is_parallel=True),
        Check("fuzz-traps", is_parallel=True),
    ]
    checks = [*gate, *(replace(check, is_periodic=True) for check in periodic)]
    return sorted(checks, key=lambda check: check.is_parallel)


def _settings_check(settings: str, **variables: str) -> Check:
    return Check("test-settings", settings, {"SETTINGS": settings, **variables})


def _kernel_check(machine: str, part: str) -> Check:
    variables = {"KERNELS_ARGS": f"--machine {machine} --part {part}"}
    return Check("kernels", f"{machine}/{part}", variables, is_parallel=True)


def _soak_check(test: str) -> Check:
    part = Path(test.partition("::")[0]).stem.partition("_")[2].replace("_", "-")
    return Check("soak", part, {"SOAK_TESTS": test}, is_parallel=part in _LIGHT_SOAK_TESTS)


def named(checks: Sequence[Check], name: str) -> list[Check]:
    """Return the check of this name, all of its parts, or all periodic checks. Raises ValueError if there is none."""
    if name == PERIODIC:
        return [check for check in checks if check.is_periodic]
    found = [check for check in checks if f"{check.name}/".startswith(f"{name.rstrip('/')}/")]
    if not found:
        raise ValueError(f"there is no check {name!r}; --list shows their names")
    return found
