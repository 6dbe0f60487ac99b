"""The settings that `--setting` can name."""

import ipaddress
import re
import shutil
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from weakref import WeakKeyDictionary, WeakSet

import appswitch

from .. import policies
from ..delay import slow_bridge
from ..hosts import Host, Hosts
from ..modes import ORDINARY_ID
from ..program import wait_until
from ..switch import Switch, open_switches
from . import Setting, starting


def _arguments(argv: Sequence[str]) -> list[str]:
    """Return the words after `appswitch`, which a wrapper such as nsenter may precede."""
    for index, word in enumerate(argv):
        if str(word).endswith("/appswitch"):
            return list(argv[index + 1 :])
    return []


class Secure(Setting):
    """Every new cluster has certificates and a WireGuard tunnel."""

    name = "secure"
    needs_hosts = True
    _ADMIN_COMMANDS = re.compile("token|policy (apply|rollback)|stop|drain|undrain|tag|keys? |members? remove")

    def __init__(self) -> None:
        self._labs: dict[Switch, Hosts] = {}
        self._founders: WeakSet[Switch] = WeakSet()
        self._admins: WeakSet[Switch] = WeakSet()

    @contextmanager
    def network(self, hosts: Hosts) -> Iterator[None]:
        self._labs.update(dict.fromkeys(hosts, hosts))
        yield

    def command(self, switch: Switch, argv: Sequence[str]) -> Sequence[str]:
        words = _arguments(argv)
        if words[:1] == ["up"] and "--node-interface" in words and not {"--join", "--secure"}.intersection(words):
            self._founders.add(switch)
            self._admins.add(switch)
            return [*argv, "--secure"]
        if self._ADMIN_COMMANDS.match(" ".join(words)) and switch not in self._admins and self.affects(switch):
            self._make_admin(switch)
        return argv

    def _make_admin(self, switch: Switch) -> None:
        """Give a member the authority's key, because tests give their commands on any host."""
        for founder in self._labs[switch]:
            if founder in self._founders and founder.is_up():
                file = str(switch.base / "authority.pem")
                founder.cli("trust", "export", file)
                switch.cli("trust", "import", file)
                self._admins.add(switch)
                return

    def affects(self, switch: Switch) -> bool:
        return isinstance(switch, Host) and bool(switch.tunnels())


class Owners(Setting):
    """Every policy gives all names, addresses, tags and gateways to the tests' users, so each claim is checked."""

    name = "owners"
    _USERS = f"host = '*', user = ['root', '65534', '{ORDINARY_ID}', '{ORDINARY_ID + 1}']"
    _CLAIMS = ("name = '*'", "ip = ['10.0.0.0/8', '100.64.0.0/10', 'fc00::/7']", "tag = ['group=*', 'tier=*']")

    def command(self, switch: Switch, argv: Sequence[str]) -> Sequence[str]:
        match _arguments(argv):
            case ["policy", "apply", file, *_] if Path(file).is_file():
                self._add_owners(Path(file))
        return argv

    def _add_owners(self, file: Path) -> None:
        if b"[[owner]]" in file.read_bytes():
            return
        with file.open("a") as policy:
            policy.write("\n")
            policy.writelines(policies.owner(claim, self._USERS) for claim in self._CLAIMS)
            policy.write(policies.owner("gateway = true", "host = '*'"))

    def after_up(self, switch: Switch) -> None:
        is_alone = len(switch.ask("members")) <= 1 and switch.ask("status").get("policy", {}).get("synced")
        if is_alone and not self.affects(switch):
            policies.apply(switch, "")

    def affects(self, switch: Switch) -> bool:
        return Path(f"{switch.run_dir}.policy").exists()


class OrdinaryUser(Setting):
    """An ordinary user owns the switches and the programs, on hosts that let users bind any port."""

    name = "user"

    @contextmanager
    def network(self, hosts: Hosts) -> Iterator[None]:
        if hosts.has_default_mode:
            for host in hosts:
                host.namespace.sysctl("net/ipv4/ip_unprivileged_port_start", 0)
        yield

    def environment(self, switch: Switch, variables: dict[str, str]) -> dict[str, str]:
        """Copy a test's sitecustomize.py, because only root can read pytest's temporary folders."""
        folder = variables.get("PYTHONPATH")
        if not folder or not Path(folder, "sitecustomize.py").exists():
            return variables
        copy = switch.base / Path(folder).name
        if not copy.exists():
            shutil.copytree(folder, copy).chmod(0o755)
        return variables | {"PYTHONPATH": str(copy)}

    def affects(self, switch: Switch) -> bool:
        return switch.mode.program_owner.uid != 0


class IPv6(Setting):
    """Hosts reach each other by their IPv6 addresses. They keep their IPv4 addresses for the outside."""

    name = "ipv6"
    needs_hosts = True

    @contextmanager
    def network(self, hosts: Hosts) -> Iterator[None]:
        if len(hosts) > 1 and not hosts.family:
            for host in hosts:
                host.addresses[0] = f"fd77::{host.number:x}"
        yield

    def command(self, switch: Switch, argv: Sequence[str]) -> Sequence[str]:
        words = list(argv)
        if self.affects(switch) and "--node-interface" in words[:-1]:
            value = words.index("--node-interface") + 1
            if words[value] == "eth0":
                words[value] = switch.address
        return words

    def affects(self, switch: Switch) -> bool:
        return isinstance(switch, Host) and bool(switch.addresses) and ipaddress.ip_address(switch.address).version == 6


class Delay(Setting):
    """A round trip across the hosts' first network takes 20 ms."""

    name = "delay"
    needs_hosts = True
    ROUND_TRIP = 0.02

    def __init__(self) -> None:
        self._delayed: WeakKeyDictionary[Switch, list[int]] = WeakKeyDictionary()

    @contextmanager
    def network(self, hosts: Hosts) -> Iterator[None]:
        with slow_bridge(hosts.bridge, self.ROUND_TRIP) as delayed:
            self._delayed.update(dict.fromkeys(hosts, delayed))
            yield

    def affects(self, switch: Switch) -> bool:
        return any(self._delayed.get(switch, ()))


class Restart(Setting):
    """Between a test's set-up and its checks, each switch with programs or a gateway gets `down --force` and `up`."""

    name = "restart"

    def __init__(self) -> None:
        self._restarted: WeakSet[Switch] = WeakSet()

    def before_checks(self) -> None:
        """Let the programs start, restart the switches together, and wait until each lists what it listed before."""
        self._restarted.clear()
        running = [switch for switch in open_switches if switch.is_up() and switch.can_restart()]
        running = [switch for switch in running if switch.ask("status")["version"] == appswitch.__version__]
        for switch in running:
            starting.await_programs(switch)
        if not any(switch.ask("ps") for switch in running):
            return
        before = _without_withdrawn({switch: _listed(switch) for switch in running})
        chosen = [switch for switch in running if switch.ask("ps") or _is_gateway(switch)]
        with ThreadPoolExecutor() as pool:
            list(pool.map(Switch.restart, chosen))
        self._restarted.update(chosen)
        for switch, rows in before.items():
            _await_listed(switch, rows)

    def affects(self, switch: Switch) -> bool:
        return switch in self._restarted


def _is_gateway(switch: Switch) -> bool:
    return any(row["own"] and row.get("gateway") for row in switch.ask("members"))


def _listed(switch: Switch) -> set[tuple]:
    """Return the live members, and the working services of programs that still run."""
    members = {(row["name"], str(row.get("gateway"))) for row in switch.ask("members") if row["state"] == "alive"}
    rows = [row for row in switch.services() if row.get("state") == "up"]
    return members | {(row["host"], row["program"], row["port"], row["protocol"]) for row in rows}


def _without_withdrawn(listed: dict[Switch, set[tuple]]) -> dict[Switch, set[tuple]]:
    """Leave out the services that their own host no longer lists, such as those of the previous test's programs."""
    own_rows: dict[str, set[tuple]] = {}
    for switch, rows in listed.items():
        for member in switch.ask("members"):
            if member["own"]:
                own_rows.setdefault(member["name"], set()).update(rows)

    def is_withdrawn(row: tuple) -> bool:
        return row[-1] in ("tcp", "udp") and row[0] in own_rows and row not in own_rows[row[0]]

    return {switch: {row for row in rows if not is_withdrawn(row)} for switch, rows in listed.items()}


def _await_listed(switch: Switch, rows: set[tuple]) -> None:
    wait_until(lambda: rows <= _listed(switch), lambda: f"{rows - _listed(switch)} on {switch!r} after the restart")
    wait_until(lambda: switch.ask("status")["policy"]["synced"], lambda: f"the cluster's policy on {switch!r}")


ALL = {kind.name: kind for kind in (Secure, Owners, OrdinaryUser, IPv6, Delay, Restart)}
