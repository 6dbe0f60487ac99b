"""Run commands in a copy of the checkout, on a Debian system that has only git, make and this Python (as root)."""

import argparse
import os
import subprocess
import sys
from collections.abc import Callable, Iterable

from .system import CHECKOUT, BareSystem

_README_COMMANDS = ("make demo", "make test")


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("make test-bare", description=__doc__)
    parser.add_argument("--release", default="bookworm", help="of Debian (default: %(default)s)")
    parser.add_argument("--user", default="root", help="run as a new user of this name, who has no sudo")
    parser.add_argument("--install", action="append", default=[], metavar="PACKAGE", help="add it first (repeatable)")
    parser.add_argument("--or-in-place", action="store_true", help="if there can be no such system, use the checkout")
    parser.add_argument("commands", nargs="*", default=_README_COMMANDS, help="default: 'make demo' 'make test'")
    return parser.parse_args()


def _make_mounts_private() -> None:
    """Give this process a mount namespace, so that its mounts end with it. Raises OSError or CalledProcessError."""
    try:
        os.unshare(os.CLONE_NEWNS)
    except OSError:
        raise OSError("that needs root with CAP_SYS_ADMIN") from None
    subprocess.run(["mount", "--make-rslave", "/"], capture_output=True, text=True, check=True)


def _run_all(commands: Iterable[str], place: str, run: Callable[[str], int]) -> int:
    """Run every command, also after a failure, and return 0 if all succeeded."""
    failed = False
    for command in commands:
        print(f"-- {command}, {place}", flush=True)
        if status := run(command):
            print(f"-- {command} FAILED with exit status {status}", flush=True)
            failed = True
    return int(failed)


def main() -> int:
    args = _parse_arguments()
    os.umask(0o022)
    print(f"Making a bare Debian system ({args.release})", flush=True)
    try:
        _make_mounts_private()
        system = BareSystem(args.release, args.install, args.user)
    except (OSError, subprocess.CalledProcessError) as error:
        reason = getattr(error, "stderr", "").strip() or error
        print(f"A bare system cannot be made here: {reason}", file=sys.stderr)
        if not args.or_in_place:
            return 1
        place = "in place, where installed packages can hide a missing one"
        return _run_all(args.commands, place, lambda command: subprocess.call(["bash", "-c", command], cwd=CHECKOUT))
    status = _run_all(args.commands, f"as {args.user} on bare {args.release}", system.run)
    system.save_reports()
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
