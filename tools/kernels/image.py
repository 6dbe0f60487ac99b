"""Builds an emulated machine's boot files: a Debian kernel, and an initramfs with Debian 12 and this checkout."""

import fcntl
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path
from typing import BinaryIO

from tools import build_core

FOLDER = Path("build/kernels")
PROCESSORS = {"amd64": "x86_64", "arm64": "aarch64"}
_PACKAGES = (
    "busybox-static bash dash coreutils util-linux libc-bin kmod curl iproute2 netbase python3 "
    "gcc libc6-dev nftables procps grep sed mount wireguard-tools"
)
#: Where the machine has the Python that runs AppSwitch and pytest. The tests' programs run on Debian's.
_PREFIX = "opt/python"
_PYTHON = f"python{sysconfig.get_python_version()}"
_TEST_TOOLS = ("pytest", "pytest-timeout", "hypothesis", "dnslib")
#: The kernel loads these modules on demand, as on an installed system.
_MODULES = ("tun", "veth", "dummy", "*_diag", "sch_ingress", "cls_bpf", "bridge", "stp", "llc", "nf*", "*crc32c*")
_WIREGUARD = ("wireguard", "*udp_tunnel", "*curve25519*", "*chacha*", "*poly1305*", "*blake2s*")
_UNUSED = shutil.ignore_patterns("doc", "man", "locale", "gconv")


def _run(*argv: str | Path) -> None:
    subprocess.run(argv, check=True)


def _unpacked(name: str, release: str, architecture: str, packages: str) -> Path:
    folder = FOLDER / f"{name}-{architecture}"
    _run("tools/debian-root.sh", folder, release, architecture, *packages.split())
    return folder


def make(release: str, architecture: str, script: str) -> tuple[Path, BinaryIO]:
    """Return the kernel's path and a new initramfs, which runs `script` in the checkout.

    Several machines can run at once, because they take turns to build, and each initramfs is a file without a name.
    """
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        kernel, path = _build(release, architecture, script)
        initramfs = path.open("rb")
        path.unlink()
    return kernel, initramfs


def _build(release: str, architecture: str, script: str) -> tuple[Path, Path]:
    kernel = _unpacked(release, release, architecture, f"linux-image-{architecture}")
    system = _unpacked("system", "bookworm", architecture, _PACKAGES)
    _add_python(system, PROCESSORS[architecture])
    root = FOLDER / "root"
    shutil.rmtree(root, ignore_errors=True)
    for name in ("bin", "sbin", "lib", "lib64", "etc", "usr", "opt"):
        if (system / name).exists():
            shutil.copytree(system / name, root / name, symlinks=True, ignore=_UNUSED)
    _add_modules(root, kernel)
    _add_checkout(root / "checkout", system, PROCESSORS[architecture])
    shutil.copy(Path(__file__).with_name("init.sh"), root / "init")
    (root / "script").write_text(script)
    subprocess.run("find . | cpio --quiet -o -H newc >../initramfs", shell=True, cwd=root, check=True)
    [file] = kernel.glob("boot/vmlinuz-*")
    return file, FOLDER / "initramfs"


def _add_python(system: Path, processor: str) -> None:
    wanted = [*tomllib.loads(Path("pyproject.toml").read_text())["project"]["dependencies"], *_TEST_TOOLS]
    prefix = system / _PREFIX
    target, stamp = prefix / "lib" / _PYTHON / "site-packages", prefix / "installed.txt"
    if stamp.exists() and stamp.read_text() == str(wanted):
        return
    shutil.rmtree(prefix, ignore_errors=True)
    _run("tools/python.sh", prefix, f"/{_PREFIX}", processor)
    options = [f"--platform=manylinux{kind}_{processor}" for kind in ("2014", "_2_28", "_2_34")]
    options += ["--only-binary=:all:", "--constraint=requirements-dev.txt"]
    _run(sys.executable, "-m", "pip", "install", "-qq", "--target", target, *options, *wanted)
    (target / "checkout.pth").write_text("/checkout/src\n")
    _run(sys.executable, "-m", "compileall", "-q", "-x", "/test/", target.parent)
    _run("/usr/bin/python3", "-m", "compileall", "-q", *system.glob("usr/lib/python3.*"))
    stamp.write_text(str(wanted))


def _add_modules(root: Path, kernel: Path) -> None:
    modules = next(kernel.glob("**/lib/modules/*"))
    target = root / "lib/modules" / modules.name
    target.mkdir(parents=True)
    for pattern in ("modules.*", *(f"**/{name}.ko*" for name in (*_MODULES, *_WIREGUARD))):
        for file in modules.glob(pattern):
            shutil.copy(file, target)


def _add_checkout(target: Path, system: Path, processor: str) -> None:
    for name in ("src", "tests", "tools", "docs", "bench", "native", "packaging"):
        shutil.copytree(name, target / name)
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(name, target)
    headers = [f"-isystem{system}/{_PREFIX}/include/{_PYTHON}", f"-idirafter{system}/usr/include"]
    flags = ["-shared", "-fPIC", "-O2", *build_core.FLAGS, *headers]
    core = target / "src/appswitch/trap" / build_core.FILE_NAME
    _run(f"{processor}-linux-gnu-gcc", *flags, "-o", core, *build_core.SOURCES)
