"""A pseudo-terminal in the place of the user's, on which `appswitch app` runs."""

import os
import pty
import select
import termios

from support.program import DEADLINE


class UsersTerminal:
    def __init__(self, size=(30, 100)):
        self._master, self._slave = pty.openpty()
        self.resize(size)
        self._initial_modes = termios.tcgetattr(self._slave)
        self._unread, self.output = bytearray(), bytearray()

    def start(self, folder, *words, shell=None, **keywords):
        """Start a command as the session's leader, or as "$@" in the script of a shell that has job control."""
        under = ["setsid", "--ctty", "bash", "-c", "exec 2>&1; " + (f"set -m; {shell}" if shell else 'exec "$@"'), "-"]
        session = {"stdin": self._slave, "stdout": self._slave, "process_group": None}
        return folder.start(*words, under=under, env={"NO_COLOR": "1", "TERM": "xterm"}, **session, **keywords)

    def type(self, keys):
        os.write(self._master, keys)

    def resize(self, size):
        termios.tcsetwinsize(self._master, size)

    def expect(self, wanted):
        """Read up to and including some text, and return what came before it."""
        searched = 0
        while self._unread.find(wanted, searched) < 0:
            searched = max(0, len(self._unread) - len(wanted))
            assert select.select([self._master], [], [], DEADLINE)[0], (wanted, self._unread[-2000:])
            data = os.read(self._master, 65536)
            self._unread += data
            self.output += data
        before, _, self._unread = self._unread.partition(wanted)
        return bytes(before)

    @property
    def is_restored(self):
        return termios.tcgetattr(self._slave) == self._initial_modes

    def close(self):
        os.close(self._master)
        os.close(self._slave)
