"""Reports a resize and Ctrl-C through /dev/tty, and exits with 7 after a line of input."""

import os
import select
import signal
import sys

terminal = os.open("/dev/tty", os.O_WRONLY)
assert os.path.samestat(os.stat(os.ttyname(0)), os.fstat(0))
signal.signal(signal.SIGWINCH, lambda *_: os.write(terminal, b"%d %d\n" % tuple(os.get_terminal_size())[::-1]))
signal.signal(signal.SIGINT, lambda *_: os.write(terminal, b"interrupted\n"))
os.write(terminal, b"ready\n")
while not select.select([0], [], [], 0.05)[0]:  # Python runs a handler only between calls
    pass
sys.exit(7)
