"""Boots the machine under QEMU. Its only network is a namespace without a way out, which plays the internet."""

import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from external.distro import disk
from external.distro.machine import PIPX_USER, TIMEOUT, USERS, Machine
from support.hosts import Namespace
from support.modes import MYSELF
from support.program import Program, wait_until
from support.switch import PATH

#: The manual's outside sites. Each resolves to one web server, which has this page.
OUTSIDE_NAMES, OUTSIDE_PAGE = ("git.example.com", "tracker.example"), "Outside"
MACHINE_ADDRESS, _ROUTER, WEB_SERVER = "192.0.2.2", "192.0.2.1", "198.51.100.1"

_KERNEL_ARGUMENTS = (
    "root=/dev/vda rw console=ttyS0 quiet systemd.show_status=1 net.ifnames=0",
    "lockdown=integrity",  # as under Secure Boot
    "mitigations=off cryptomgr.notests init_on_alloc=0 nokaslr norandmaps",  # these only save the emulator's time
)


@contextmanager
def booted() -> Iterator[Machine]:
    """Build the disk if necessary, and run the machine. What it writes to its disk is discarded at the end."""
    disk.build()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="as-distro-", dir="/tmp")))
        shutil.copy(disk.FOLDER / "key", folder)
        (folder / "console.log").touch()
        network = stack.enter_context(closing(_network()))
        programs = []
        for label, command in (_outside_servers(folder) | {"qemu": _qemu(folder)}).items():
            argv = [*network.enter(), "setpriv", "--pdeathsig", "KILL", *command]
            programs.append(Program(argv, directory=folder, label=label, person=MYSELF, env={"PATH": PATH}))
            stack.callback(programs[-1].stop)
        machine = Machine(folder)
        for user in USERS:
            stack.callback(machine.log_out, user)
        _await_boot(machine, programs)
        _install_profiles(machine)
        yield machine


def dns_log(machine: Machine) -> str:
    """Return the log of the outside's DNS server, which has every query that has left the machine."""
    return (machine.folder / "dns.err").read_text()


def _network() -> Namespace:
    network = Namespace()
    network.ip("tuntap add tap0 mode tap")
    network.ip(f"address add {_ROUTER}/24 dev tap0")
    network.ip(f"address add {WEB_SERVER}/32 dev lo")
    network.ip("link set tap0 up")
    return network


def _outside_servers(folder: Path) -> dict[str, list[str]]:
    """Return the commands of the servers beside the machine, by the names of their logs."""
    (folder / "site").mkdir()
    (folder / "site/index.html").write_text(OUTSIDE_PAGE)
    dns = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
    dns += ["--log-queries", "--log-facility=-", f"--host-record={','.join(OUTSIDE_NAMES)},{WEB_SERVER}"]
    return {
        "dns": dns,
        "web": [sys.executable, "-m", "http.server", "--directory", f"{folder}/site", "80"],
        "ssh": ["socat", f"UNIX-LISTEN:{folder}/ssh.sock,fork", f"TCP:{MACHINE_ADDRESS}:22"],
    }


def _qemu(folder: Path) -> list[str]:
    command = ["qemu-system-x86_64", "-cpu", "Nehalem", "-m", "2G", "-nodefaults", "-display", "none"]
    # While the machine is busy, its clock counts instructions. So timeouts in it hold, however slow the host is.
    command += ["-icount", "shift=0,sleep=on"]
    command += ["-serial", f"file:{folder}/console.log", "-device", "virtio-rng-pci"]
    command += ["-drive", f"file={disk.FOLDER}/disk,format=raw,if=virtio,snapshot=on"]
    command += ["-netdev", "tap,id=net,ifname=tap0,script=no,downscript=no"]
    command += ["-device", "virtio-net-pci,netdev=net,romfile="]
    command += ["-kernel", f"{disk.FOLDER}/kernel", "-initrd", f"{disk.FOLDER}/initramfs"]
    return [*command, "-append", " ".join(_KERNEL_ARGUMENTS)]


def _await_boot(machine: Machine, programs: list[Program]) -> None:
    def is_up() -> bool:
        for program in programs:
            assert program.returncode is None, f"it ended during the boot: {program}"
        return machine.accepts_logins()

    wait_until(is_up, lambda: f"the boot:\n{machine.console()}", TIMEOUT)
    machine.await_units()


def _install_profiles(machine: Machine) -> None:
    """Finish both installations as on Ubuntu. This step needs the machine's own kernel."""
    machine("with-ubuntu-sysctl /var/lib/dpkg/info/appswitch.postinst configure")
    machine('sudo "$(command -v appswitch)" apparmor install', user=PIPX_USER)
