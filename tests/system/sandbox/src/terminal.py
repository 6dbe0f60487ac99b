"""Runs a command as a job of an interactive shell would be run, uses its terminal, and prints what happened."""

import fcntl
import os
import pty
import signal
import struct
import sys
import termios

if child := os.fork():  # the leader of a process group cannot start a session
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
os.setsid()
master, slave = pty.openpty()
fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
if not (job := os.fork()):
    os.setpgid(0, 0)
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    os.tcsetpgrp(slave, os.getpid())
    for number in (signal.SIGTTOU, signal.SIGINT, signal.SIGTSTP):
        signal.signal(number, signal.SIG_DFL)
    for fd in range(3):
        os.dup2(slave, fd)
    os.execv(sys.argv[1], sys.argv[1:])


def expect(word):
    seen = b""
    while word.encode() not in seen:
        seen += os.read(master, 1000)
    print(word, flush=True)


expect("ready")
fcntl.ioctl(master, termios.TIOCSWINSZ, struct.pack("4H", 30, 99, 0, 0))
expect("30 99")
os.write(master, b"\x1a")
print(signal.Signals(os.WSTOPSIG(os.waitpid(job, os.WUNTRACED)[1])).name, flush=True)
os.killpg(job, signal.SIGCONT)
os.write(master, b"\x03")
expect("interrupted")
os.write(master, b"\n")
print(os.waitstatus_to_exitcode(os.waitpid(job, 0)[1]))
