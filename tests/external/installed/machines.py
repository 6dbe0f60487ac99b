"""Debian systems with systemd on one network. Each keeps its files across a reboot."""

import itertools
import shlex
import uuid
from contextlib import ExitStack
from pathlib import Path

from external.installed import systems
from support.hosts import Namespace
from support.program import wait_until

ADDRESSES = {"a": "10.77.0.1", "b": "10.77.0.2", "c": "10.77.0.3"}
_MASKS = ("timers.target", "getty.target", "systemd-binfmt.service", "systemd-sysctl.service")
_SYSTEMD = ["/lib/systemd/systemd", *(f"systemd.mask={name}" for name in _MASKS)]
_INIT = ("bash", "-c", 'until [ -e /run/boot-now ]; do sleep 0.05; done; exec "$@"', "init", *_SYSTEMD)
_port_numbers = itertools.count()


class Machine:
    """One of the systems. It stores what it writes in `changes`, and its `eth0` leads to the bridge `lab0`."""

    def __init__(self, name: str, root: Path, changes: Path, bridge: Namespace) -> None:
        self.name = name
        self._root = root
        self._changes = changes
        self._bridge = bridge
        self._machine_id = uuid.uuid4().hex
        self._power = ExitStack()
        self.system: systems.System

    def boot(self) -> None:
        system = self.system = self._power.enter_context(systems.running(self._root, *_INIT, changes=self._changes))
        address, port = ADDRESSES[self.name], f"port{next(_port_numbers)}"
        hardware_address = f"02:00:00:00:00:0{self.name}"  # the neighbours remember it
        self._bridge.ip(f"link add {port} type veth peer name eth0 address {hardware_address} netns {system.pid}")
        self._bridge.ip(f"link set {port} master lab0 up")
        system(f"ip addr add {address}/24 dev eth0; ip link set eth0 up")
        system.write("/etc/hostname", f"{self.name}\n")
        system.write(
            "/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{ip} {name}\n" for name, ip in ADDRESSES.items())
        )
        system.write("/etc/machine-id", f"{self._machine_id}\n")
        system.write("/run/boot-id", f"{uuid.uuid4()}\n")
        system("mount --bind /run/boot-id /proc/sys/kernel/random/boot_id; touch /run/boot-now")
        system.until("systemctl is-active multi-user.target", "active")

    def await_shutdown(self) -> None:
        wait_until(lambda: not self.is_on, lambda: f"the end of {self.name}")
        self.power_off()

    def power_off(self) -> None:
        self._power.close()

    @property
    def is_on(self) -> bool:
        return hasattr(self, "system") and self.system.path("/etc").exists()

    def run(self, script: str, user: str = "root", status: int | None = 0) -> str:
        """Run a script in a login session of its own, and return what it prints."""
        return self.system(f"su -l {user} -c {shlex.quote(f'set -e; {script}')}", status)
