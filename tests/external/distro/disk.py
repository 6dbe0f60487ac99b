"""Builds the machine's disk: Debian 13, with the deb and the wheel of dist/ installed."""

import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

from external.installed.systems import CHECKOUT, package
from support.offline import host_network

FOLDER = CHECKOUT / "build/distro"
_HERE = Path(__file__).parent
SOURCES = _HERE / "src"
_RELEASE = "trixie"


def build() -> None:
    """Write the files `disk`, `kernel`, `initramfs` and `key` into FOLDER, unless they are up to date."""
    if os.geteuid() != 0 or os.uname().machine != "x86_64":
        sys.exit("The machine needs root on an x86-64 host, because its packages are installed in a chroot.")
    stamp, digest = FOLDER / "disk.made", _digest_of_inputs()
    if stamp.exists() and stamp.read_text() == digest:
        return
    stamp.unlink(missing_ok=True)
    with host_network():
        _install_debian()
        _collect_packages()
        _collect_python()
    command = ["unshare", "--mount", "--net", "--pid", "--kill-child", SOURCES / "write-disk.sh", FOLDER]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True, umask=0o022)
    stamp.write_text(digest)


def _digest_of_inputs() -> str:
    inputs = [
        package("deb"),
        package("whl"),
        _HERE / "packages.txt",
        SOURCES / "write-disk.sh",
        SOURCES / "configure.sh",
    ]
    inputs += sorted(path for path in (_HERE / "files").rglob("*") if path.is_file())
    return hashlib.sha256(b"".join(path.read_bytes() for path in inputs)).hexdigest()


def _install_debian() -> None:
    lines = (_HERE / "packages.txt").read_text().splitlines()
    names = [name for line in lines if not line.startswith("#") for name in line.split()]
    # The kernel's package would build an initramfs with every driver. configure.sh builds a small one.
    command = ["env", "INITRD=No", CHECKOUT / "tools/debian-root.sh", FOLDER / "root", _RELEASE, "--install", *names]
    subprocess.run(command, check=True, umask=0o022)


def _collect_packages() -> None:
    """Put the deb, the wheel and all that pipx and pip would download into one folder."""
    folder = FOLDER / "packages"
    shutil.rmtree(folder, ignore_errors=True)
    download = [sys.executable, "-m", "pip", "download", "-qq", "--dest", folder, "--only-binary=:all:"]
    download += ["--constraint", CHECKOUT / "requirements-dev.txt"]
    subprocess.run([*download, package("whl"), "pip", "pytest"], check=True)
    shutil.copy(package("deb"), folder)


def _collect_python() -> None:
    """Get a Python for the users who install the wheel, because Debian's is too old for it."""
    shutil.rmtree(FOLDER / "python", ignore_errors=True)
    subprocess.run([CHECKOUT / "tools/python.sh", FOLDER / "python", "/opt/python"], check=True, umask=0o022)
