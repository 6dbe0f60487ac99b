"""Lets the next switch adopt the programs even if one of them has stalled the standby's loop.

A program's memory can block the loop for good, and the standby has no supervisor that would replace it. So a second
thread watches the listener, and takes over when a switch has connected and the loop stays in one system call.
"""

import os
import select
import signal
import socket
import threading
import time
from collections.abc import Callable

from appswitch.linux.process import procfs

#: Seconds for which the loop must have been blocked in the same call.
_STALL_TIME = 0.5
_PAUSE_SIGNAL = signal.SIGUSR1


def start(listener: socket.socket, hand_over: Callable[[], None]) -> None:
    """Call `hand_over` in another thread if the main thread is stalled. That thread does not continue meanwhile."""
    is_rescuing = threading.Lock()

    def pause(*_: object) -> None:
        with is_rescuing:
            pass

    def watch() -> None:
        poll = select.poll()
        poll.register(listener, select.POLLIN)
        while True:
            poll.poll()
            blocked_in = procfs.blocked_syscall(os.getpid())
            time.sleep(_STALL_TIME)
            if blocked_in is None or blocked_in != procfs.blocked_syscall(os.getpid()):
                continue
            with is_rescuing:
                signal.pthread_kill(main_thread, _PAUSE_SIGNAL)  # it takes effect if the call returns after all
                if poll.poll(0):
                    hand_over()

    main_thread = threading.get_ident()
    signal.signal(_PAUSE_SIGNAL, pause)
    threading.Thread(target=watch, daemon=True).start()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [_PAUSE_SIGNAL])
