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
    """A job of `make check`, or the part of it that `variables` select.

    A parallel check may run beside other parallel ones. It needs at most one core, and rebuilds nothing that they use.
    A periodic check is not part of the gate.
    """

    job: str
    part: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    is_parallel: bool = False
    is_periodic: bool = False
    target: str = ""
    """The target of the Makefile that runs in place of `make check`, if any."""

    @property
    def name(self) -> str:
        return f"{self.job}/{self.part}" if self.part else self.job

    @property
    def command(self) -> list[str]:
        goal = [self.target] if self.target else ["check", f"WHAT={self.job}"]
        return ["make", *goal, *(f"{name}={value}" for name, value in self.variables.items())]


def makefiles() -> str:
    """Return the text of the Makefile, and of the files that it includes."""
    return "\n".join(file.read_text() for file in (CHECKOUT / "Makefile", *CHECKOUT.glob("tools/make/*.mk")))


def make_variables() -> dict[str, str]:
    """Return the defaults of the Makefile's variables that the environment can override."""
    text = makefiles().replace("\\\n", " ")
    return dict(re.findall(r"(?m)^(\w+) \?=(.*)", text))


def all_checks() -> list[Check]:
    """Return the checks in the order in which they start. The parallel ones come last, with the longest first."""
    defaults = make_variables()
    soak_checks = {check.name: check for check in map(_soak_check, defaults["SOAK_TESTS"].split())}
    gate = [
        Check("demo-cluster"),
        soak_checks.pop(_UPGRADE_UNDER_LOAD),
        Check("compat", "quick", {"CHECK_ARGS": "--quick"}),
        Check(
            "no-core", "rest", {"NO_CORE_TESTS": "other_mode or same_without_core or extended"}, target="test-no-core"
        ),
        Check("packages"),
        *(_settings_check(settings, SETTINGS_TIERS="not extended") for settings in _COMBINED_SETTINGS),
        Check("extended"),
    ]
    periodic = [
        Check("compat", "full"),
        Check("tools"),
        Check("other-modes"),
        *map(_settings_check, defaults["SETTINGS"].split()),
        *map(Check, ("agents", "starter", "app-docker")),
        *map(Check, ("compose", "kubernetes", "nomad")),
        *(
            Check(job, suite, {"ENGINE_SUITES": suite})
            for job in ("new-docker", "new-podman")
            for suite in defaults["ENGINE_SUITES"].split()
        ),
        *map(Check, ("suites", "suites-projects", "reloads", "distro")),
        *(_kernel_check(machine, part) for part in PARTS for machine in MACHINES),
        Check("fuzz", is_parallel=True),
        *soak_checks.values(),
        Check("differential", is_parallel=True),
        Check("fuzz-traps", is_parallel=True),
    ]
    checks = [*gate, *(replace(check, is_periodic=True) for check in periodic)]
    return sorted(checks, key=lambda check: check.is_parallel)


def _settings_check(settings: str, **variables: str) -> Check:
    return Check("settings", settings, {"SETTINGS": settings, **variables})


def _kernel_check(machine: str, part: str) -> Check:
    variables = {"CHECK_ARGS": f"--machine {machine} --part {part}"}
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
