"""A *generator* is the mechanism that traps a program's system calls (section 5.1 of the AppSwitch paper).

Start reading at the interface below. `seccomp`, the default, and `ptrace` implement it, and `trap.tracing.generator`
wraps any implementation. A worker extension may add another, as the kernel generator does.
"""

from typing import Protocol

from appswitch.linux.syscalls.seccomp import Call


class Generator(Protocol):
    """Delivers one program's calls without blocking. A call is *gone* once its thread is interrupted or exits."""

    @property
    def fd(self) -> int:
        """A descriptor that is readable while a call can be received, and hangs up when the program has exited."""

    def receive(self) -> Call | None:
        """Return the next call, or None if it is already gone. Raises OSError."""

    def has_unanswered(self) -> bool:
        """Return whether any worker, including a dead one, has received a call and not answered it."""

    def take_over(self) -> int:
        """Make `receive` return the calls that earlier workers have recorded and not answered. Return their number."""

    def valid(self, call: Call) -> bool:
        """Return whether the thread still waits for the answer."""

    def write(self, call: Call, address: int, data: bytes, address2: int = 0, data2: bytes = b"") -> None:
        """Write to one or two places in the caller's memory. Raises OSError: EFAULT, or ENOENT if the call is gone."""

    def reply(self, call: Call, value: int, error: int = 0) -> bool:
        """Answer with a value or an errno. Returns False if the call is gone."""

    def proceed(self, call: Call) -> bool:
        """Let the kernel execute the call. Returns False if the call is gone."""

    def mark_waiting(self, call: Call) -> None:
        """Report that the call has begun, and now waits for an event. From now on a signal may interrupt it."""

    def was_woken(self, call: Call) -> bool:
        """Return whether a waiting call's thread has been woken to install a descriptor."""

    def interrupt(self, call: Call, code: int) -> None:
        """End a call with ERESTARTSYS or ERESTARTNOINTR, which needs something to be pending for its thread."""

    def replace(self, call: Call, ours: int, number: int, cloexec: bool) -> None:
        """Put a copy of our descriptor at the caller's `number`, without answering. Raises OSError."""

    def install(self, call: Call, ours: int, cloexec: bool) -> int:
        """Install a copy of `ours` in the caller, and return its number (-1 if unknown). `reply` must answer with it.

        Raises OSError if nothing was installed: EMFILE, or ENOENT or ESRCH if the call is gone.
        """

    def hand_over(self, call: Call, ours: int, cloexec: bool, number: int = -1) -> int:
        """Like `install`, but answer in the same atomic step. `number` is that of a lost answer, to be used again."""

    def close(self) -> None:
        """Release the generator's resources. Afterwards every call counts as gone."""
