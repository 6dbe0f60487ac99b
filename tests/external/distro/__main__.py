"""Keep the machine of `make check WHAT=distro` running, or run a command in it (as root)."""

import argparse
import contextlib
import os
import signal
import sys
from pathlib import Path

from external.distro import emulator
from external.distro.machine import RUNNING, USERS, Machine


def boot() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt), emulator.booted() as machine:
        print(f"The machine runs until you press Ctrl-C. To use it: export {RUNNING}={machine.folder}", flush=True)
        signal.pause()


def run(script: str, user: str) -> None:
    if RUNNING not in os.environ:
        sys.exit(f"{RUNNING} is not set: `boot` prints its value.")
    command = Machine(Path(os.environ[RUNNING])).command(script, user)
    os.execvp(command[0], command)


def main() -> None:
    parser = argparse.ArgumentParser("python -m external.distro", description=__doc__)
    actions = parser.add_subparsers(dest="action", required=True)
    actions.add_parser("boot", help="boot the machine with the packages of dist/, and keep it running")
    run_parser = actions.add_parser("run", help="run a script in that machine; it gets this command's standard input")
    run_parser.add_argument("--user", choices=USERS, default="root")
    run_parser.add_argument("script")
    args = parser.parse_args()
    if args.action == "boot":
        boot()
    else:
        run(args.script, args.user)


if __name__ == "__main__":
    main()
