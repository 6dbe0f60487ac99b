"""A gateway's sockets for clients from outside: one for each published port at each of its addresses."""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable, Mapping, Sequence

from appswitch.gateway.context import Context
from appswitch.gateway.ingress_port import Admit, IngressPort
from appswitch.gateway.stored_sockets import Kept
from appswitch.gateway.target import Target
from appswitch.linux.addresses import Assigned
from appswitch.linux.timers import Timer
from appswitch.model.exposure import ANY4, ANY6
from appswitch.model.publication import Port, Publication
from appswitch.model.service import TCP

log = logging.getLogger("appswitch.gateway")

#: Seconds between checks while a port refuses, in case a writer of the table died before it could wake this process.
_RECHECK = 30.0


def chosen(wanted: Sequence[str], there: Sequence[Assigned]) -> list[str]:
    """The addresses that `--gateway` means now. A wildcard is each of its family, so UDP answers from there."""
    found = (
        each.address
        for each in there
        if not each.link_local and {each.interface, each.address, ANY6 if ":" in each.address else ANY4} & set(wanted)
    )
    return list(dict.fromkeys(found))


class Ports:
    """`admit` is given each TCP client, `serve_datagrams` each new UDP socket to watch."""

    def __init__(
        self, context: Context, kept: Kept, admit: Admit, serve_datagrams: Callable[[socket.socket, Target], None]
    ) -> None:
        self._context, self._kept, self._admit, self._serve_datagrams = context, kept, admit, serve_datagrams
        self._tcp: dict[str, IngressPort] = {}
        self._recheck = Timer(context.loop, self.update)
        self._open: dict[str, tuple[socket.socket, Target]] = {}
        self._problems: dict[str, str] = {}

    def follow(self, held: Mapping[str, Sequence[Publication]], addresses: Sequence[str]) -> dict[str, str]:
        """Have exactly these ports (`publication.holders`). Returns why some cannot be had."""
        wanted = {f"{name} {at}": (at, same) for name, same in held.items() for at in addresses}
        wanted = {key: (at, same) for key, (at, same) in wanted.items() if same[0].port.opens_at(at)}
        for key in self._open.keys() - wanted.keys():
            self._kept.close(key, self._take_out(key))
        problems = {}
        for key, (address, same) in wanted.items():
            port = same[0].port
            if key not in self._open:
                try:
                    self._open[key] = self._socket(key, address, port), Target(self._context)
                except OSError as error:
                    problems[port.name] = f"it cannot be opened at {address} ({os.strerror(error.errno or 0)})"
                    continue
                if port.proto == TCP:
                    self._tcp[key] = IngressPort(self._context, *self._open[key], self._admit)
                else:
                    self._serve_datagrams(*self._open[key])
            self._open[key][1].lead_to(same)
        for name, problem in problems.items() - self._problems.items():
            log.warning("port %s of the gateway: %s", name, problem)
        self._problems = problems
        self.update()
        return problems

    def update(self) -> None:
        """Have each TCP port listen or refuse, by the instances that there are now."""
        listening = [port.update() for port in self._tcp.values()]
        if all(listening):
            self._recheck.cancel()
        else:
            self._recheck.start(_RECHECK)

    def leave(self) -> None:
        """They stay open for the next gateway."""
        for key in list(self._open):
            self._take_out(key).close()

    def _take_out(self, key: str) -> socket.socket:
        sock, _ = self._open.pop(key)
        if port := self._tcp.pop(key, None):
            port.stop()
        self._context.loop.forget(sock.fileno())
        return sock

    def _socket(self, key: str, address: str, port: Port) -> socket.socket:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        if inherited := self._kept.inherited.pop(key, None):
            return socket.socket(fileno=inherited[0])
        with socket.socket(family, socket.SOCK_STREAM if port.proto == TCP else socket.SOCK_DGRAM) as unbound:
            if port.proto == TCP:
                unbound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # connections may be left from before
            unbound.bind((address, port.outer))
            sock = unbound.dup()
        sock.setblocking(False)
        self._kept.keep(key, [sock.fileno()])
        return sock
