"""Takes the terminal as a full-screen program does, is denied a name, and gives the terminal back at a key."""

import contextlib
import os
import socket
import termios
import tty

modes = termios.tcgetattr(0)
tty.setraw(0)
with contextlib.suppress(OSError):
    socket.gethostbyname("tracker.example")
os.write(1, b"drawn")
os.read(0, 1)
os.write(1, b"closed")
termios.tcsetattr(0, termios.TCSANOW, modes)
os.read(0, 1)
