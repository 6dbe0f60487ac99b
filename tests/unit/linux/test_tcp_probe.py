"""A probe leaves a socket's keepalive as it was."""

import multiprocessing
import os
import socket

from appswitch.linux.sockets import tcp_probe
from support.program import wait_until


def test_the_options_are_restored_although_the_caller_is_killed(monkeypatch):
    monkeypatch.setattr(tcp_probe, "_TIMER_DELAY", 2.0)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as sock:

        def keepalive():
            is_on = sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            return is_on, sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)

        before, inode = keepalive(), os.fstat(sock.fileno()).st_ino
        caller = multiprocessing.get_context("fork").Process(target=tcp_probe.probe_all, args=([inode],))
        caller.start()
        try:
            wait_until(lambda: keepalive() == (1, tcp_probe.MIN_IDLE), lambda: "the probe")
        finally:
            caller.kill()
            caller.join()
        wait_until(lambda: keepalive() == before, lambda: "the former options")


def set_keepalive(sock, enabled, idle):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, enabled)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle)


def test_the_values_of_another_probe_are_not_restored_as_the_programs_own(monkeypatch):
    read = tcp_probe._keepalive
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as sock:
        own = read(sock)

        def read_just_before_the_other_probe_ends(copy):
            monkeypatch.setattr(tcp_probe, "_keepalive", read)
            found = read(copy)
            set_keepalive(copy, *own)
            return found

        set_keepalive(sock, 1, tcp_probe.MIN_IDLE)
        monkeypatch.setattr(tcp_probe, "_keepalive", read_just_before_the_other_probe_ends)
        tcp_probe.probe_all([os.fstat(sock.fileno()).st_ino])
        assert read(sock) == own
