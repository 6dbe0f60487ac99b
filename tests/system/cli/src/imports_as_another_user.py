"""Runs its arguments as a command line of `appswitch`. Prints each module that it imports as another user."""

import os
import sys

from appswitch.__main__ import main


def report(event, arguments):
    if event == "import" and os.geteuid() != os.getuid():
        print(event, arguments[0], file=sys.stderr)


sys.addaudithook(report)
sys.exit(main())
