"""What all tests share: the three modes, a switch for each test, and a watch on what must not change."""

import contextlib
import gc
import os
import shutil
import signal
import socket
import tempfile
import zlib
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import hypothesis
import pytest

from appswitch.linux.isolation import control_groups
from support import modes, needs, offline, settings, tiers
from support.command import command_for, python_for_programs
from support.modes import Mode, Person
from support.native import Native
from support.program import wait_until
from support.switch import Switch, open_switches

pytest_plugins = [
    "support.flaky",
    "support.guards",
    "support.outside_programs",
    "support.settings.plugin",
    "support.tiers",
]

_HOST_FILES = ("/etc/resolv.conf", "/etc/nsswitch.conf", "/etc/hosts")
_WHY_ONLINE = pytest.StashKey[str]()


def pytest_configure(config: pytest.Config) -> None:
    """Make the suite depend neither on how it was started nor on how fast the machine is, and take it offline."""
    try:
        offline.enter()
    except offline.UnavailableError as error:
        config.stash[_WHY_ONLINE] = str(error)
    if hasattr(config.option, "loadscopereorder"):
        config.option.loadscopereorder = False  # by the number of tests alone: support/tiers.py does more
    # Programs inherit ignored signals, which a shell sets for jobs in the background (`nohup`, `&`): begin anew.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_DFL)
    os.umask(0o022)
    # Processes that the tests are shared out among are told, as of any option.
    if not tiers.names_tests(config):
        config.option.one_mode = True
    # Sockets' paths are limited to 108 bytes (unix(7)), whatever $TMPDIR is.
    tempfile.tempdir = "/tmp"
    # The same examples in every run, for as long as it takes; --hypothesis-profile=default draws others.
    slow = [hypothesis.HealthCheck.too_slow]
    hypothesis.settings.register_profile("suite", deadline=None, derandomize=True, suppress_health_check=slow)
    hypothesis.settings.load_profile("suite")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and tests stay to the end: the garbage collector need not look through them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


#: Here it matters who owns what: the slow tier runs these in their other modes too.
_OWNERSHIP = ("security", "hostile", "rings")


def _shares_switch(item: pytest.Item) -> bool:
    """Return whether the test takes its file's mode, because each change of mode would restart their shared switch."""
    is_slow = item.get_closest_marker("slow") is not None
    return is_slow and item.path.parent.name in ("service", "health") and "shared_mode" in item.fixturenames


def _in_other_modes(items: list[pytest.Item]) -> list[pytest.Item]:
    """All variants but one of each test that runs in several modes. Which one stays differs from test to test."""
    variants: dict[tuple[str, ...], list[pytest.Item]] = {}
    for item in items:
        parameters = item.callspec.params if isinstance(item, pytest.Function) and hasattr(item, "callspec") else {}
        if mode := next((value for value in parameters.values() if isinstance(value, Mode)), None):
            rest = [word for word in item.nodeid.replace("[", "-").rstrip("]").split(f"-{mode}") if word]
            variants.setdefault(tuple(rest), []).append(item)
    for test, same in variants.items():
        key = same[0].path.name if _shares_switch(same[0]) else repr(test)
        candidates = same
        if settings.is_active("user"):
            candidates = [item for item in same if settings.default_mode() in item.callspec.params.values()] or same
        same.remove(candidates[zlib.crc32(key.encode()) % len(candidates)])
    return [item for same in variants.values() for item in same]


@pytest.hookimpl(tryfirst=True)  # before -m selects by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.one_mode:
        others = _in_other_modes(items)
        for item in others:
            item.add_marker("slow")
            item.add_marker("other_mode")
        left_out = {item for item in others if item.path.parent.name not in _OWNERSHIP}
        for item in left_out:
            item.add_marker("extended")
        if "other_mode" not in config.option.markexpr:  # `make check WHAT=other-modes` asks for them
            items[:] = [item for item in items if item not in left_out]
            config.hook.pytest_deselected(items=list(left_out))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """By default a program's worker depends on the machine; these tests get three. APPSWITCH_WORKERS overrides.

    Hostile programs must share the worker of their victims.
    """
    with pytest.MonkeyPatch.context() as patch:
        if item.path.parent.name in ("trap", "service"):
            patch.setenv("APPSWITCH_WORKERS", os.environ.get("APPSWITCH_WORKERS", "3"))
        elif item.path.parent.name == "hostile":
            patch.setenv("APPSWITCH_WORKERS", "1")
        return (yield)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--native",
        action="store_true",
        help="run scenarios without AppSwitch, to show that they are right by themselves (root only)",
    )
    parser.addoption(
        "--one-mode",
        action="store_true",
        help="run each test in one of the modes, but for those of ownership; so it is when no tests are named",
    )
    parser.addoption("--kills", type=int, default=20, help="how many kills the switch has to bear (test_service_kills)")
    parser.addoption("--restarts", type=int, default=16, help="of keeper and supervisor (test_switch_restarts)")
    parser.addoption("--handovers", type=int, default=3, help="so many in a chain (test_kernel_takeover)")
    parser.addoption("--applications", type=int, default=3, help="that the placement test draws")
    parser.addoption("--events", type=int, default=3, help="that the model test of `app up` draws")
    parser.addoption("--exchanges", type=int, default=500_000, help="over each protocol in the ageing test")
    parser.addoption("--release", action="store_true", help="run the ageing test with the previous release")
    parser.addoption("--seed", type=int, help="of the random choices in the soak tests")
    parser.addoption("--histories", type=int, help="that the test of mixed features draws")
    parser.addoption("--replay", type=Path, help="a file with a history that the test of mixed features has printed")
    parser.addoption("--requests", type=int, default=1, help="at least so many, in whole rounds (test_gateway_soak)")
    parser.addoption("--within", type=float, help="seconds that a call may take then, beyond the machine's own stalls")


def pytest_sessionfinish() -> None:
    """Remove the empty control groups of switches that the tests have killed, and whose folders are gone."""
    group = control_groups.own()
    for directory in (*group.ancestors(), group.mount + group.path) if group else ():
        for path in Path(directory).glob("appswitch-tmp-as-????????-*"):
            if not Path("/tmp", path.name.removeprefix("appswitch-tmp-")[:11]).exists():
                with contextlib.suppress(OSError):
                    path.rmdir()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if reason := config.stash.get(_WHY_ONLINE, ""):
        terminalreporter.write_line(f"The tests could not be cut off from the network: {reason}", yellow=True)
    not_run = ", ".join(map(str, modes.impossible()))
    if not_run:
        terminalreporter.write_line(f"Not run, because they need root: modes {not_run}", yellow=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """A failure is told with what every switch that is up has logged, and with how busy the machine was."""
    report = yield
    if report.failed:
        for switch in open_switches:
            text = switch.describe().encode(errors="backslashreplace").decode()  # pytest-xdist can send only UTF-8
            report.sections.append((f"switch in {switch.base}", text))
        report.sections.append(("load average", str(os.getloadavg())))
        if item.config.getoption("capture") == "no":  # a long run may be cut short before pytest's summary
            print(f"\n{item.nodeid} failed:\n{report.longreprtext}", flush=True)
    return report


@pytest.fixture(scope="session", autouse=True)
def _host_untouched() -> Iterator[None]:
    """No test may write to the host's resolver files or leave a network device behind; others may meanwhile."""

    def traces() -> set[str]:
        texts = {}
        for name in _HOST_FILES:
            with contextlib.suppress(FileNotFoundError):
                texts[name] = Path(name).read_text(errors="replace")
        written = {f"{name}: {line}" for name, text in texts.items() for line in text.splitlines() if _ours(line)}
        emptied = {f"{name} is empty" for name in _HOST_FILES if not texts.get(name)}
        return written | emptied | {name for _, name in socket.if_nameindex() if name.startswith("as")}

    before = traces()
    yield
    # What others write may be half there for a moment.
    wait_until(lambda: traces() <= before, lambda: f"{traces() - before} to go, which tests have left behind", 10)


def _ours(line: str) -> bool:
    return "appswitch" in line or "100.64." in line


@pytest.fixture(scope="session")
def public() -> Iterator[Path]:
    """A directory for this session that every user can read: programs built or copied for tests."""
    path = Path(tempfile.mkdtemp(prefix="as-public-", dir="/tmp"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@pytest.fixture
def ipv6_loopback() -> None:
    """Skip the test if the machine lacks ::1, as many containers do."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("IPv6 is switched off; for Docker, add `--sysctl net.ipv6.conf.all.disable_ipv6=0`")


@pytest.fixture(params=modes.possible(), ids=str)
def mode(request: pytest.FixtureRequest) -> Mode:
    """Each mode that the suite's privilege allows, in turn."""
    chosen: Mode = request.param
    return chosen


@pytest.fixture(scope="session")
def appswitch_command(public: Path) -> Callable[[Person], Path]:
    """Tells where a person finds the appswitch command."""
    found: dict[Person, Path] = {}

    def command(person: Person) -> Path:
        if person not in found:
            found[person] = command_for(person, public)
        return found[person]

    return command


@pytest.fixture(scope="session")
def python() -> str:
    """An interpreter that every user may run, for programs written in Python."""
    return python_for_programs()


@pytest.fixture(scope="session")
def c_program(public: Path) -> Callable[..., Path]:
    """Builds tests/external/programs/src/NAME.c with gcc, once for each set of flags; gives the executable's path."""
    sources = Path(__file__).parent / "external/programs/src"
    built: dict[tuple[str, ...], Path] = {}

    def build(name: str, *flags: str) -> Path:
        key = (name, *flags)
        if key not in built:
            target = public / f"{name}-{len(built)}"
            needs.compile_c(str(sources / f"{name}.c"), str(target), *flags)
            target.chmod(0o755)
            built[key] = target
        return built[key]

    return build


@pytest.fixture(scope="session")
def go_program(public: Path, pytestconfig: pytest.Config) -> Callable[[Path], Path]:
    """Builds a Go file, once; gives the executable's path."""
    kept = getattr(pytestconfig, "cache", None)  # from run to run, unless pytest was told otherwise
    cache = Path(kept.mkdir("go")) if kept else public / "go-cache"

    def build(source: Path) -> Path:
        target = public / source.stem
        if not target.exists():
            needs.build_go(str(source), target, cache)
        return target

    return build


@pytest.fixture
def new_switch(
    request: pytest.FixtureRequest, mode: Mode, appswitch_command: Callable[[Person], Path]
) -> Iterator[Callable[..., Switch]]:
    """Makes switches, each in a run directory of its own and not yet up; keywords go to Switch."""
    made: list[Switch] = []

    def make(**keywords: dict[str, str]) -> Switch:
        if request.config.getoption("native"):
            made.append(Native(mode, **keywords))
        else:
            made.append(Switch(mode, appswitch_command, **keywords))
        return made[-1]

    yield make
    problems = []
    for switch in reversed(made):
        try:
            switch.close()
        except AssertionError as error:
            problems.append(str(error))
    assert not problems, "\n".join(problems)


@pytest.fixture
def switch(new_switch: Callable[..., Switch]) -> Switch:
    """A switch that is up."""
    made = new_switch()
    made.up()
    return made
