"""Run the demo and tests in emulated machines, one after the other (as root). The machines have no network."""

import argparse
import os
import platform
import subprocess
import sys

from . import image
from .plan import MACHINES, PARTS

#: For each architecture: the emulator's Debian package, its options, and the console device.
_EMULATORS = {
    "amd64": ("qemu-system-x86", ["-cpu", "Nehalem"], "ttyS0"),
    "arm64": ("qemu-system-arm", ["-machine", "virt", "-cpu", "cortex-a72"], "ttyAMA0"),
}

#: The machine's clock advances by 1 ns for each instruction, and skips idle time. So the switch's own timeouts hold,
#: however slow or busy the host is.
_CLOCK = ["-icount", "shift=0,sleep=off"]
_TIMEOUT = "6h"


def passes(name: str, script: str) -> bool:
    """Boot the named machine, run `script` in it, and return whether the script succeeded."""
    release, architecture = MACHINES[name]
    package, options, console = _EMULATORS[architecture]
    processor = image.PROCESSORS[architecture]
    needed = ["mmdebstrap", "cpio", package]
    if processor != platform.machine():
        needed += [f"gcc-{processor.replace('_', '-')}-linux-gnu", f"libc6-dev-{architecture}-cross"]
    subprocess.run(["tools/debian-packages.sh", *needed], check=True)
    kernel, initramfs = image.make(release, architecture, script)
    command = ["timeout", "--foreground", _TIMEOUT, f"qemu-system-{processor}", *options, "-m", "4G", "-no-reboot"]
    command += [*_CLOCK, "-nodefaults", "-display", "none", "-serial", "stdio", "-kernel", str(kernel)]
    command += ["-initrd", f"/proc/{os.getpid()}/fd/{initramfs.fileno()}"]
    command += ["-append", f"console={console} quiet panic=-1 mitigations=off"]
    passed = False
    with (
        initramfs,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, errors="replace") as machine,
    ):
        for line in machine.stdout or ():
            print(f"{name}: {line}", end="", flush=True)
            passed |= line == "exit status 0\n"
    return passed


def main() -> int:
    parser = argparse.ArgumentParser("make check WHAT=kernels", description=__doc__)
    parser.add_argument("--machine", action="append", choices=MACHINES, help="only this one (repeatable)")
    parser.add_argument("--part", action="append", choices=PARTS, help="only these tests (repeatable)")
    parser.add_argument("--script", help="shell commands to run in the checkout instead")
    args = parser.parse_args()
    script = args.script or "uname -srm" + "".join(PARTS[part] for part in args.part or PARTS)
    try:
        results = {name: passes(name, script) for name in args.machine or MACHINES}
    except subprocess.CalledProcessError:
        sys.exit("The machine cannot be made: see above.")
    except KeyboardInterrupt:
        return 130
    for name, passed in results.items():
        print(f"{name}: {'passed' if passed else 'FAILED'}")
    return 0 if all(results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
