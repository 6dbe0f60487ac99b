"""Lets 0.1.0 and 0.3.0 run on conda's and uv's Python, which lack some names. It is appended to their __init__.py."""


def _fill_gaps():
    import _signal
    import _socket
    import os
    import sys

    def call(name, *arguments):
        import ctypes

        if (result := getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments)) < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return result

    def add(module, name, value):
        for each in (module, sys.modules.get(module.__name__.lstrip("_"), module)):
            vars(each).setdefault(name, value)

    add(_socket, "TCP_NOTSENT_LOWAT", 25)
    if globals()["__version__"] != "0.1.0":  # later ones fill the other gaps themselves
        return
    add(os, "P_PIDFD", 3)
    add(os, "pidfd_open", lambda pid, flags=0: call("syscall", 434, pid, flags))
    add(os, "memfd_create", lambda name, flags=1: call("memfd_create", os.fsencode(name), flags))
    add(_signal, "pidfd_send_signal", lambda pidfd, number: call("syscall", 424, pidfd, int(number), None, 0))


_fill_gaps()
