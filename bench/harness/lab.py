"""What the benchmark cases share: settings, compiled helper programs, free ports and alternating runs."""

import os
import re
import resource
import shutil
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import ClassVar

from appswitch.launch import filter as seccomp_filter

from .cpu import idle_case, with_idle_cores
from .paths import PROGRAMS
from .procs import Procs, Unavailable, brief, until
from .stats import Load, Results
from .switch import Switch
from .variants import Variant

REFERENCE_ROUNDS = 3
"""The number of rounds for a slow variant that is shown only for reference."""


@dataclass(frozen=True)
class Settings:
    """The durations and repeat counts of a run. The defaults are those of a full run; QUICK is a short one."""

    rounds: int = 5
    """The number of alternating runs behind each figure."""
    transfer_s: float = 0.4
    """The seconds of one run of lookups or of UDP round trips."""
    stream_s: float = 5.0
    """The seconds of one TCP stream, or of one stream of datagrams. A shorter stream shows mostly its own start."""
    transactions: int = 1000
    """The transactions per run. A tenth as many precede them as a warm-up."""
    requests_s: float = 1.0
    """Length of one run of wrk, redis-benchmark or pgbench in seconds."""
    starts: int = 30
    """How often the start-up case starts a program."""
    idle_s: float = 10.0
    """Idle time in which context switches, processor time and traffic are counted, in seconds."""
    listeners: int = 100
    """The number of new listeners whose propagation to all hosts of a cluster is timed."""
    deaths: int = 3
    """The maximum number of runs of each case of failure detection."""
    hosts: int = 40
    """The number of real switches in the fleet benchmark."""
    scale: int = 1
    """The number of programs that each apply a load of the pressure benchmark."""


FULL = Settings()
QUICK = Settings(
    rounds=3, transfer_s=0.15, stream_s=1.0, transactions=500, starts=10, idle_s=4.0, listeners=10, deaths=1, hosts=8
)


@dataclass
class Lab:
    """The context of a benchmark run: its processes, temporary folder, settings and results."""

    procs: Procs
    folder: Path
    settings: Settings
    results: Results = field(default_factory=Results)
    machine: dict[str, str] = field(default_factory=dict)
    """The description of the machine. A case may add facts that only it can determine."""
    networks: Sequence[str] = ()
    """The networks that the command line chose. Empty means all."""
    comparisons: Sequence[Variant] = ()
    """The variants that the command line added."""
    _switches: int = 0
    _variant: Variant | None = None

    APPSWITCH: ClassVar[str] = "AppSwitch"
    NO_CORE: ClassVar[str] = "without the core"
    #: The value of APPSWITCH_WITHOUT for each variant: with and without the compiled core.
    BOTH_WAYS: ClassVar[dict[str, str]] = {NO_CORE: "core", APPSWITCH: ""}

    def say(self, text: str) -> None:
        """Print a progress message to standard error."""
        print(text, file=sys.stderr, flush=True)

    def variants(self, all_networks: Sequence[str]) -> list[Variant]:
        """Return the chosen networks, followed by the comparisons."""
        return [*map(Variant, self.networks or all_networks), *self.comparisons]

    @contextmanager
    def using(self, variant: Variant) -> Iterator[None]:
        """Give this variant's checkout, features and options to the switches that are created inside `with`."""
        self._variant = variant
        try:
            yield
        finally:
            self._variant = None

    def switch(
        self,
        cpu: int | None = None,
        without: str = "",
        *,
        options: Sequence[str] = (),
        enter: Sequence[str] = (),
        user: int | None = None,
    ) -> Switch:
        """Return a new switch for this run. It is not started yet."""
        self._switches += 1
        run_dir = self.folder / f"switch{self._switches}"
        if user is not None:  # a switch also writes beside its run directory
            run_dir.mkdir()
            os.chown(run_dir, user, user)
            run_dir /= "run"
        variant = self._variant or Variant(self.APPSWITCH)
        without = ",".join(filter(None, (without, variant.without)))
        return Switch(run_dir, cpu, without, options, enter, user, variant.executable, variant.run_options)

    @cached_property
    def compiler(self) -> str | None:
        """The C compiler, if there is one."""
        return shutil.which("gcc") or shutil.which("cc")

    @cached_property
    def transact(self) -> list[str]:
        """The command of the transaction client and server: transact.c, or peer.py without a compiler."""
        program = self._compile("transact.c", "transact")
        return [str(program)] if program else [sys.executable, "-I", str(PROGRAMS / "peer.py")]

    @cached_property
    def udp(self) -> list[str]:
        """The command of the UDP clients and servers, udp.c. Raises Unavailable without a compiler."""
        return self._compiled("udp")

    @cached_property
    def lookup(self) -> list[str]:
        """The command of the lookup client, lookup.c. Raises Unavailable without a compiler."""
        return self._compiled("lookup")

    @cached_property
    def stream(self) -> list[str]:
        """The command of the UDP transfer's client and server, stream.c. Raises Unavailable without a compiler."""
        return self._compiled("stream")

    @cached_property
    def link(self) -> list[str]:
        """The command of the link emulator, link.c. Raises Unavailable without a compiler."""
        return self._compiled("link")

    @cached_property
    def floor(self) -> list[str]:
        """The prefix that runs a command under the bare traps, floor.c. Raises Unavailable without a compiler."""
        (path := self.folder / "filter").write_bytes(seccomp_filter.build())
        return [*self._compiled("floor"), str(path)]

    def _compiled(self, name: str) -> list[str]:
        program = self._compile(f"{name}.c", name)
        if program is None:
            raise Unavailable("there is no C compiler here")
        return [str(program)]

    def _compile(self, source: str, target: str) -> Path | None:
        if self.compiler is None:
            return None
        path = self.folder / target
        self.procs.run([self.compiler, "-O2", "-o", str(path), str(PROGRAMS / source)])
        return path

    def alternate[T](
        self,
        case: str,
        cells: Sequence[str],
        variants: dict[str, Callable[[str], T]],
        keep: Callable[[str, str, list[T]], None],
        reference: str = "",
    ) -> None:
        """Measure every cell with every variant in turn, `rounds` times, so that drift affects all equally.

        A cell that fails once is not recorded, because its other samples would hide the failure. A variant is abandoned
        after its second failed cell. `keep(cell, variant, samples)` is called for each cell that never failed, and the
        idle cores during each sample are recorded under `idle_case(case)`. The variant named `reference` stops after
        REFERENCE_ROUNDS.
        """
        measured: dict[tuple[str, str], list[tuple[T, float]]] = {(c, v): [] for c in cells for v in variants}
        failed: dict[tuple[str, str], str] = {}
        rounds = self.settings.rounds
        for number in range(1, rounds + 1):
            self.say(f"{case}: round {number} of {rounds}")
            for cell in cells:
                for variant, measure in variants.items():
                    if variant == reference and number > REFERENCE_ROUNDS:
                        continue
                    failures = [reason for (_, v), reason in failed.items() if v == variant]
                    if (cell, variant) in failed or len(failures) >= 2:
                        failed.setdefault((cell, variant), failures[0] if failures else "")
                        continue
                    try:
                        measured[cell, variant].append(with_idle_cores(partial(measure, cell)))
                    except Unavailable as error:
                        failed[cell, variant] = f"run {number} of {rounds}: {error}"
                        self.say(f"{case}: {variant}, {cell}: {error}")
        for (cell, variant), samples in measured.items():
            if (cell, variant) in failed:
                self.results.put(case, cell, variant, reason=failed[cell, variant])
            else:
                keep(cell, variant, [sample for sample, _ in samples])
                self.results.put(idle_case(case), cell, variant, [idle for _, idle in samples])

    def skip(self, case: str, cells: Sequence[str], variant: str, reason: str) -> None:
        """Mark a variant of a case as not measured."""
        self.say(f"{case}: {variant} not measured: {reason}")
        for cell in cells:
            self.results.put(case, cell, variant, reason=reason)

    def offer[T](
        self,
        variants: dict[str, Callable[[str], T]],
        case: str,
        cells: Sequence[str],
        name: str,
        make: Callable[[ExitStack], Callable[[str], T]],
        stack: ExitStack,
    ) -> None:
        """Set up a variant with `make` and add it to `variants`. If that fails, clean up and record the reason."""
        cleanup = ExitStack()
        try:
            with cleanup:
                variants[name] = make(cleanup)
                stack.push(cleanup.pop_all().__exit__)
        except Unavailable as error:
            self.skip(case, cells, name, str(error))


def need(*programs: str) -> None:
    """Raise Unavailable unless all these programs are installed."""
    for program in programs:
        if shutil.which(program) is None:
            raise Unavailable(f"{program} is not installed")


def need_descriptors(count: int) -> None:
    """Lift the limit of open files to its maximum. Raises Unavailable if that is below `count`."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit < count:
        raise Unavailable(f"a process may open only {limit} descriptors: run `ulimit -n {count}` first")
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))


def parse_load(text: str) -> Load:
    """Parse the "requests seconds" that the benchmarks' own clients print. Raises Unavailable if none was answered."""
    found = re.fullmatch(r"([1-9][0-9]*) ([0-9.]+)", text.strip())
    if not found:
        raise Unavailable(f"the client got no answer: {brief(text)}")
    return Load(int(found[1]), int(found[1]) / float(found[2]))


def free_port() -> int:
    """Return a TCP port that is currently free on 127.0.0.1."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


def wait_listening(pid: int, port: int) -> None:
    """Wait until something in the process's network namespace listens on the TCP port (proc_net_tcp(5))."""

    def listening() -> bool:
        for table in ("tcp", "tcp6"):
            try:
                rows = Path(f"/proc/{pid}/net/{table}").read_text().splitlines()[1:]
            except OSError as error:
                raise Unavailable("the server ended before it listened") from error
            # Column 1 is local address:port in hexadecimal, column 3 the state (0A: LISTEN).
            for row in rows:
                columns = row.split()
                if columns[3] == "0A" and int(columns[1].rpartition(":")[2], 16) == port:
                    return True
        return False

    until(listening, f"a listener on port {port}")
