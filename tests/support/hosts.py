"""Hosts of a test's own: network namespaces on a bridge, each with a switch, as a cluster has them.

Nothing of it has a name in the system and nothing is in the host's own namespace: a namespace lives as long as a
descriptor of this process or a process inside, and takes its devices with it. The machine's hostname and
/etc/machine-id are the same on all of them. Needs root.
"""

import contextlib
import os
import select
import signal
import socket
import struct
import subprocess
import threading
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from typing import Any

from appswitch.control.paths import RunDir
from appswitch.switch.settings.cluster import default_host_name_in

from . import settings
from .modes import Mode, Person
from .needs import need, writable_sysctls
from .offline import CLONE_NEWNET, CURRENT_NAMESPACE, system_call
from .program import DEADLINE, Program, wait_until
from .switch import Row, Switch, watch

PATIENCE = 60.0
"""Seconds for what takes gossip several of its periods, such as giving a dead host up; far more than it needs."""

_SO_RCVBUFFORCE, _SOL_PACKET, _PACKET_STATISTICS, _PACKET_IGNORE_OUTGOING = 33, 263, 6, 23


GOSSIP = tuple(f"meta l4proto {{ tcp, udp }} th {port} 7942" for port in ("dport", "sport"))
"""Rules for `drop`: all that other hosts say, and what they answer on connections of this host's own."""


class Namespace:
    """A network namespace with `lo` up."""

    def __init__(self) -> None:
        def enter_new_one() -> int:
            system_call("unshare", CLONE_NEWNET)
            return os.open(CURRENT_NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)

        writable_sysctls()
        self._fd = _in_thread(enter_new_one)
        self.path = f"/proc/{os.getpid()}/fd/{self._fd}"
        # Addresses are there at once, without duplicate address detection (RFC 4862, 5.4).
        for which in ("all", "default"):
            self.sysctl(f"net/ipv6/conf/{which}/accept_dad", 0)
        self.ip("link set lo up")

    def close(self) -> None:
        """Let go of it; it ends when nothing runs in it any more."""
        os.close(self._fd)

    def enter(self, person: Person | None = None) -> list[str]:
        """What a command that is to run in here begins with; the same process becomes it."""
        words = [need("nsenter"), f"--net={self.path}"]
        if person is not None and person.uid != os.geteuid():
            words += [f"--setuid={person.uid}", f"--setgid={person.gid}"]
        return [*words, "--"]

    def call[T](self, function: Callable[[], T]) -> T:
        """What a function gives whose thread is in here; sockets that it makes stay in here."""

        def inside() -> T:
            system_call("setns", self._fd, CLONE_NEWNET)
            return function()

        return _in_thread(inside)

    def do(self, *argv: str, text: str | None = None) -> str:
        """Run a command in here, which must succeed; what it prints."""
        done = subprocess.run([*self.enter(), *argv], input=text, capture_output=True, text=True, timeout=DEADLINE)
        assert done.returncode == 0, f"{' '.join(argv)}: exit code {done.returncode}\n{done.stderr}"
        return done.stdout

    def ip(self, words: str) -> str:
        """Run ip(8)."""
        return self.do(need("ip"), *words.split())

    def ip_batch(self, *commands: str) -> None:
        """Run several commands of ip(8) in one process."""
        self.do(need("ip"), "-batch", "-", text="".join(f"{command}\n" for command in commands))

    def sysctl(self, name: str, value: object) -> None:
        """Set one of the namespace's own settings, such as net/ipv4/tcp_fastopen."""
        # Which namespace's /proc/sys shows is decided by who opens the file.
        self.call(lambda: Path("/proc/sys", name).write_text(str(value)))

    def drop(self, *rules: str, verdict: str = "drop") -> None:
        """Drop what comes in and matches one of these nft(8) rules, such as `ip saddr 10.77.0.2`; counted.

        Another verdict: say `reject with tcp reset`. Rules of an earlier call are gone.
        """
        lines = ["table inet lab {", " chain arrivals {", "  type filter hook input priority filter; policy accept;"]
        lines += [f"  {rule} counter {verdict}" for rule in rules]
        self.do(need("nft"), "-f", "-", text="\n".join([*self._emptied(), *lines, " }", "}"]))

    def dropped(self) -> int:
        """How many packets the rules have dropped or refused."""
        words = self.do(need("nft"), "list", "table", "inet", "lab").split()
        return sum(int(number) for word, number in pairwise(words) if word == "packets")

    def pass_all(self) -> None:
        """No more dropping."""
        self.do(need("nft"), "-f", "-", text="\n".join(self._emptied()))

    def _emptied(self) -> list[str]:
        # Declared first, for what is not there cannot be deleted.
        return ["table inet lab", "delete table inet lab"]


default_names: set[str] = set()
"""The names that the open hosts get without `--node-name`."""


def namespace_with_free_name(run_dir: Path, taken: Container[str]) -> tuple[Namespace, str]:
    """Return a new namespace, and the default name of a switch in it, which is not one of `taken`.

    These hosts share a hostname, so their default names differ only in 4 hex digits, which can collide.
    """
    with contextlib.ExitStack() as rejected:  # kept open, or the kernel would reuse their inodes
        while True:
            namespace = Namespace()
            name = default_host_name_in(os.stat(namespace.path).st_ino, RunDir(str(run_dir)))
            if name not in taken:
                return namespace, name
            rejected.callback(namespace.close)


class Host(Switch):
    """One host: a namespace and a switch whose run directory is its own; commands and programs run inside."""

    mounted_run_dir: Path | None = None
    """The run directory as the switch sees it, if the host has its own mounts."""

    def __init__(
        self,
        number: int,
        mode: Mode,
        command: Callable[[Person], Path],
        env: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(mode, command, env)
        self.number = number
        run_dir = self.mounted_run_dir or self.run_dir
        self.namespace, self.default_name = namespace_with_free_name(run_dir, default_names)
        default_names.add(self.default_name)
        self.addresses: list[str] = []
        """Its addresses on the networks that it is on, in the order of `eth0`, `eth1` …"""
        self._port: Namespace | None = None
        self._killed = False

    @property
    def address(self) -> str:
        """Its address on its first network."""
        return self.addresses[0]

    @property
    def ipv4(self) -> str:
        """Its IPv4 address on its first network, which it keeps when a setting makes `address` an IPv6 one."""
        return f"10.77.0.{self.number}"

    def neighbour(self, number: int) -> str:
        """Return another address of its first network, in the family of its own."""
        return f"fd77::{number:x}" if ":" in self.address else f"10.77.0.{number}"

    def endpoint(self, port: object) -> str:
        """Return its address with a port, as commands take and print it."""
        return f"[{self.address}]:{port}" if ":" in self.address else f"{self.address}:{port}"

    @property
    def family(self) -> socket.AddressFamily:
        """The family of its address."""
        return socket.AF_INET6 if ":" in self.address else socket.AF_INET

    @property
    def as_source(self) -> str:
        """The rule for `Namespace.drop` that matches the packets from its address."""
        return _from(self.address)

    def __repr__(self) -> str:
        return f"host {self.number} ({', '.join(self.addresses)})"

    def environment(self) -> dict[str, str]:
        """A new cluster is unencrypted unless `up` gets --secure. Unlike APPSWITCH_UNENCRYPTED, 0.9.0 knows this.

        An empty value of the variable brings back the product's default.
        """
        return {"APPSWITCH_SECURE": "false"} | super().environment()

    def start(
        self,
        argv: Sequence[str],
        label: str,
        person: Person,
        env: Mapping[str, str] | None = None,
        **popen: Any,
    ) -> Program:
        # nsenter needs root to enter; it changes the user itself.
        root = {"user": None, "group": None, "extra_groups": None}
        return super().start([*self.namespace.enter(person), *argv], label, person, env, **(root | popen))

    # The switch and its cluster.

    def up(self, *options: str, env: Mapping[str, str] | None = None) -> None:
        super().up(*options, env=env)
        self._killed = False

    def members(self, state: str | None = None) -> list[Row]:
        """Rows of `appswitch members`, all or those in one state, such as alive."""
        rows: list[Row] = self.ask("members")
        return [row for row in rows if state in (None, row["state"])]

    def member_address(self) -> str:
        """Return the address that `members` and `services` list for it, which in a secure cluster is the tunnel's."""
        return next(str(row["address"]) for row in self.members() if row["own"])

    def table(self) -> list[Row]:
        """All rows of the service table, sorted, with what every host should know alike."""
        keys = ("host", "name", "vip", "port", "instance", "address", "tags")
        rows = [{key: row[key] for key in keys} for row in self.services()]
        return sorted(rows, key=lambda row: [str(row[key]) for key in keys])

    def token(self) -> str:
        """The string by which others join."""
        return str(self.cli("token")).strip()

    def counters(self) -> dict[str, int]:
        """What the switch has counted."""
        found: dict[str, int] = self.ask("status")["counters"]
        return found

    def role(self, role: str) -> int:
        """The pid of one of the switch's processes, such as the router; 0 while there is none."""
        processes = self.ask("status")["processes"]
        return next((int(process["pid"]) for process in processes if process["role"] == role), 0)

    def kill(self) -> None:
        """SIGKILL to every process of the switch, as if the power had gone; returns when they are gone."""
        watched = watch(self.processes())
        for number in (signal.SIGSTOP, signal.SIGKILL):  # or those that are left would start others again
            for pid in watched:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
        for pidfd in watched.values():
            _await_end(pidfd)
        self._killed = True

    def revive(self) -> None:
        """A switch will be started again after `kill`, so `close` must take it down."""
        self._killed = False

    def _down(self) -> list[str]:
        if not self._killed:
            return super()._down()
        for device in self.tunnels():  # wireguard-go ends with its device
            self.namespace.ip(f"link delete {device}")
        return []

    def describe(self) -> str:
        return f"===== {self!r} =====\n{super().describe()}"

    def close(self) -> None:
        try:
            super().close()
        except AssertionError as error:
            raise AssertionError(f"{self!r}: {error}") from None
        finally:
            default_names.discard(self.default_name)
            self.namespace.close()

    # Its network.

    def tunnels(self) -> list[str]:
        """Return the names of its WireGuard devices."""
        return [name for _, name in self.namespace.call(socket.if_nameindex) if name.startswith("appswitch")]

    def cut(self) -> None:
        """Pull the cable of `eth0`."""
        self._cable("down")

    def mend(self) -> None:
        """Plug it in again."""
        self._cable("up")

    def _cable(self, state: str) -> None:
        assert self._port is not None
        self._port.ip(f"link set port{self.number} {state}")


class Hosts:
    """Hosts on one bridge: 10.77.0.N/24 and fd77::N/64 on `eth0`, one of them alone with `family` 4 or 6.

    With `networks`=2 there is a second bridge: 10.78.0.N and fd78::N on `eth1`.
    """

    def __init__(
        self,
        count: int,
        command: Callable[[Person], Path],
        *,
        mode: Mode | None = None,
        env: Mapping[str, str] | None = None,
        family: int = 0,
        networks: int = 1,
        host_class: type[Host] = Host,
    ) -> None:
        self._bridges = [bridge_of_ports() for _ in range(networks)]
        self._hosts: list[Host] = []
        self._settings = contextlib.ExitStack()
        self.family = family
        self.has_default_mode = mode is None
        try:
            for number in range(1, count + 1):
                host = host_class(number, mode or settings.default_mode(), command, env)
                self._hosts.append(host)
                for network, bridge in enumerate(self._bridges):
                    self._plug_in(host, network, bridge, family)
            for setting in settings.active:
                self._settings.enter_context(setting.network(self))
        except BaseException:
            self.close()
            raise

    def _plug_in(self, host: Host, network: int, bridge: Namespace, family: int) -> None:
        port, device, number = f"port{host.number}", f"eth{network}", host.number
        bridge.ip(f"link add {port} master lab0 up type veth peer name {device} netns {host.namespace.path}")
        commands = [f"link set {device} up"]
        four, six = f"10.{77 + network}.0.{number}", f"fd{77 + network}::{number:x}"
        if family != 6:
            commands.append(f"addr add {four}/24 dev {device}")
        if family != 4:
            commands.append(f"addr add {six}/64 dev {device} nodad")
        host.namespace.ip_batch(*commands)
        host.addresses.append(six if family == 6 else four)
        if network == 0:
            host._port = bridge

    @property
    def bridge(self) -> Namespace:
        """The namespace of the first bridge."""
        return self._bridges[0]

    def __len__(self) -> int:
        return len(self._hosts)

    def __iter__(self) -> Iterator[Host]:
        return iter(self._hosts)

    def __getitem__(self, index: int) -> Host:
        return self._hosts[index]

    def up(self, *options: str) -> None:
        """A cluster of all hosts: the first begins it, the others join with its token; returns when all know all."""
        first, *others = self._hosts
        first.up("--node-interface", "eth0", *options)
        token = first.token()
        self.at_once(lambda host: host.up("--join", token, *options), others)
        self.await_members()

    def await_members(self, hosts: Sequence[Host] | None = None) -> None:
        """Wait until each of these hosts (all) knows as many live members as they are."""
        chosen = self._hosts if hosts is None else hosts
        for host in chosen:
            wait_until(
                lambda host=host: len(host.members("alive")) == len(chosen),  # type: ignore[misc]
                lambda host=host: f"{len(chosen)} live members on {host!r}: {host.members()}",  # type: ignore[misc]
                PATIENCE,
            )

    def await_same_tables(self, look: Callable[[list[Row]], bool] = bool) -> list[Row]:
        """Wait until all hosts have the same rows and these are as wished (some, at least); the rows."""

        def same() -> list[list[Row]]:
            tables = self.at_once(Host.table)
            return tables if all(table == tables[0] for table in tables) and look(tables[0]) else []

        def different() -> str:
            return "the same tables:\n" + "\n".join(f"{host!r}: {host.table()}" for host in self._hosts)

        return wait_until(same, different, PATIENCE)[0]

    def at_once[T](self, do: Callable[[Host], T], hosts: Sequence[Host] | None = None) -> list[T]:
        """Do the same on all hosts, or on some, at the same time; the first error is raised when all have ended."""
        chosen = self._hosts if hosts is None else hosts
        with ThreadPoolExecutor(max(1, len(chosen))) as pool:
            futures = [pool.submit(do, host) for host in chosen]
        return [future.result() for future in futures]

    def split(self, *groups: Sequence[Host]) -> None:
        """A partition: hosts hear those of their own group alone; hosts that are named nowhere hear everybody."""
        for group in groups:
            others = [host for other in groups if other is not group for host in other]
            for host in group:
                host.namespace.drop(*(_from(address) for other in others for address in other.addresses))

    @contextlib.contextmanager
    def capture(self) -> Iterator[Callable[[], list[bytes]]]:
        """Yields a function that returns the IP packets that have crossed the first bridge since its last call."""
        with self._bridges[0].call(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))) as sock:
            sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 256 << 20)
            sock.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)  # each packet arrives at a port first

            def packets() -> list[bytes]:
                # Only those that are queued now, because more may arrive faster than a busy machine reads them.
                count, lost = struct.unpack("II", sock.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
                assert not lost, "the capture has lost packets"
                received = (sock.recvfrom(1 << 17) for _ in range(count))
                return [packet for packet, (_, protocol, *_) in received if protocol in (0x800, 0x86DD)]

            yield packets

    def sent(self) -> tuple[int, int]:
        """Return the bytes and the packets that all hosts together have sent to the first bridge."""
        lines = self._bridges[0].call(Path("/proc/thread-self/net/dev").read_text).splitlines()
        ports = [line.partition(":")[2].split() for line in lines if line.lstrip().startswith("port")]
        return sum(int(fields[0]) for fields in ports), sum(int(fields[1]) for fields in ports)

    def heal(self) -> None:
        """Everybody hears everybody again."""
        for host in self._hosts:
            host.namespace.pass_all()

    def close(self) -> None:
        """End everything; AssertionError if anything stays, or a log has a traceback."""

        def end(host: Host) -> str:
            try:
                host.close()
            except AssertionError as error:
                return str(error)
            return ""

        problems = list(filter(None, self.at_once(end)))
        self._settings.close()
        for bridge in self._bridges:
            bridge.close()
        assert not problems, "\n".join(problems)


def network_address(member: Row) -> str:
    """Return the address on the hosts' network of a row of `members`, also in a secure cluster."""
    return str((member.get("tunnel") or {}).get("endpoint") or member["address"])


def real_address(service: Row) -> tuple[str, int]:
    """Return the address and the real port of a row of `services`."""
    address, _, port = service["address"].rpartition(":")
    return address.strip("[]"), int(port)


def _from(address: str) -> str:
    return f"{'ip6' if ':' in address else 'ip'} saddr {address}"


def bridge_of_ports() -> Namespace:
    """A namespace with a bridge `lab0` in it, for the ports of others."""
    namespace = Namespace()
    # Without spanning tree a port forwards at once; without snooping no neighbour solicitation is held back.
    namespace.ip("link add lab0 type bridge stp_state 0 mcast_snooping 0")
    namespace.ip("link set lab0 up")
    return namespace


def _in_thread[T](function: Callable[[], T]) -> T:
    """What a function gives in a thread of its own: the namespace that it enters is that thread's alone."""
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(function())
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    for error in errors:
        raise error
    return results[0]


def _await_end(pidfd: int) -> None:
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    ended = poll.poll(1000 * DEADLINE)
    os.close(pidfd)
    assert ended, "a process did not end when it was killed"
