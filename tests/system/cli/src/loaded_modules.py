"""Runs each argument as a command line of `appswitch`, and then prints the loaded modules on standard error."""

import sys

from appswitch.__main__ import main

for line in sys.argv[1:]:
    sys.argv[1:] = line.split(" ")
    assert main() == 0, line
print(*sys.modules, file=sys.stderr)
