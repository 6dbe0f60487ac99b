"""Hosts with an internet of their own: a DNS server and outside servers, in a network namespace on their bridge.

Each host has its own /etc/resolv.conf and /etc/hosts, and a default route to that namespace. Needs root.
"""

import contextlib
import ipaddress
import selectors
import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import dnslib

from . import modes
from .hosts import Host, Hosts, Namespace
from .modes import Mode, Person
from .needs import need
from .program import Program
from .switch import Switch

RESOLVER, SEARCH_DOMAIN = "198.51.100.53", "corp.test"
_ROUTER4, _ROUTER6 = "10.77.0.254", "fd77::fe"


class HostWithFiles(Host):
    """Everything that starts on it sees `hosts_file` as /etc/hosts, and RESOLVER in /etc/resolv.conf."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.hosts_file, self.resolv_conf = self.base / "hosts", self.base / "resolv.conf"
        self.hosts_file.write_text("127.0.0.1 localhost\n")
        self.resolv_conf.write_text(f"nameserver {RESOLVER}\nsearch {SEARCH_DOMAIN}\n")

    def start(
        self, argv: Sequence[str], label: str, person: Person, env: Mapping[str, str] | None = None, **popen: Any
    ) -> Program:
        mounts = f"mount --bind {self.hosts_file} /etc/hosts && mount --bind {self.resolv_conf} /etc/resolv.conf"
        script = f'{mounts} && exec "$@"'
        words = [need("unshare"), "--mount", "sh", "-c", script, "sh", *self.namespace.enter(person), *argv]
        return Switch.start(self, words, label, modes.MYSELF, env, **popen)  # nsenter(1) changes the user


class Internet(Hosts):
    """No switch is up at first. `outside` is the servers' namespace, and `capture` sees all that the hosts send.

    `records` maps a name, or `*.NAME`, to addresses or to the target of a CNAME. `asked` has the name of every query.
    """

    def __init__(self, command: Callable[[Person], Path], count: int = 1, *, mode: Mode | None = None) -> None:
        super().__init__(count, command, mode=mode, host_class=HostWithFiles)
        self.records: dict[str, list[str]] = {}
        self.ttl = 0
        self.asked: list[str] = []
        #: Queries over UDP that contain this label get no answer.
        self.dead_zone: bytes | None = None
        self.outside = Namespace()
        self._bridges[0].ip(f"link add outside type veth peer name eth0 netns {self.outside.path}")
        self._bridges[0].ip("link set outside master lab0 up")
        self.outside.ip("link set eth0 up")
        for router, length in ((_ROUTER4, 24), (_ROUTER6, 64)):
            self.outside.ip(f"addr add {router}/{length} dev eth0")
            for host in self:
                host.namespace.ip(f"route add default via {router}")
        self._selector, (self._stop, stopped) = selectors.DefaultSelector(), socket.socketpair()
        self._selector.register(stopped, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        self.serve_dns(RESOLVER)

    def add_address(self, address: str) -> None:
        """Give the outside namespace this address, for servers that a test starts there."""
        # Without nodad, an IPv6 address is tentative for a moment even on lo, and cannot be bound.
        self.outside.ip(f"addr replace {address} dev lo {'nodad' if ':' in address else ''}")

    def serve(self, address: str, *ports: int) -> None:
        """Echo at these ports, over TCP and UDP."""
        self.add_address(address)
        for port in ports:
            self._listen(address, port, bytes, bytes)

    def serve_dns(self, address: str, records: Mapping[str, list[str]] | None = None) -> None:
        """Answer at this address, from `records` in place of the common ones."""

        def over_udp(query: bytes) -> bytes:
            return self._answer(query, self.records if records is None else records)

        def over_tcp(data: bytes) -> bytes:
            answer = over_udp(data[2:])
            return len(answer).to_bytes(2) + answer

        self.add_address(address)
        self._listen(address, 53, over_tcp, over_udp)

    def _answer(self, query: bytes, records: Mapping[str, list[str]]) -> bytes:
        request = dnslib.DNSRecord.parse(query)
        reply, name = request.reply(), str(request.q.qname).lower().rstrip(".")
        self.asked.append(name)
        while name:
            owner, name = name, ""
            values = records.get(owner, records.get("*." + owner.partition(".")[2]))
            if values is None:
                reply.header.rcode = dnslib.RCODE.NXDOMAIN
            for value in values or ():
                kind = "CNAME"
                with contextlib.suppress(ValueError):
                    kind = "A" if ipaddress.ip_address(value).version == 4 else "AAAA"
                if kind in ("CNAME", dnslib.QTYPE[request.q.qtype]):
                    data = getattr(dnslib, kind)(value)
                    reply.add_answer(dnslib.RR(owner, getattr(dnslib.QTYPE, kind), ttl=self.ttl, rdata=data))
                    name = value if kind == "CNAME" else ""
        return bytes(reply.pack())

    def _listen(
        self, address: str, port: int, over_tcp: Callable[[bytes], bytes], over_udp: Callable[[bytes], bytes]
    ) -> None:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        listener = self.outside.call(lambda: socket.create_server((address, port), family=family))
        datagrams = self.outside.call(lambda: socket.socket(family, socket.SOCK_DGRAM))
        datagrams.bind((address, port))

        def on_data(sock: socket.socket) -> None:
            with contextlib.suppress(ConnectionError):
                if data := sock.recv(65536):
                    sock.sendall(over_tcp(data))
                    return
            self._selector.unregister(sock)
            sock.close()

        def on_connection(sock: socket.socket) -> None:
            self._selector.register(sock.accept()[0], selectors.EVENT_READ, on_data)

        def on_datagram(sock: socket.socket) -> None:
            data, peer = sock.recvfrom(65536)
            if port != 53 or self.dead_zone is None or self.dead_zone not in data:
                sock.sendto(over_udp(data), peer)

        self._selector.register(listener, selectors.EVENT_READ, on_connection)
        self._selector.register(datagrams, selectors.EVENT_READ, on_datagram)

    def _run(self) -> None:
        while True:
            for key, _ in self._selector.select():
                if key.data is None:
                    return
                key.data(key.fileobj)

    def close(self) -> None:
        try:
            super().close()
        finally:
            self._stop.close()
            self._thread.join()
            for key in list(self._selector.get_map().values()):
                key.fileobj.close()
            self._selector.close()
            self.outside.close()


def destinations(packets: Sequence[bytes]) -> set[str]:
    """Return the outside addresses to which these captured packets carry TCP or UDP."""
    found = {
        ipaddress.ip_address(packet[16:20] if packet[0] >> 4 == 4 else packet[24:40])
        for packet in packets
        if packet[9 if packet[0] >> 4 == 4 else 6] in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)
    }
    return {str(address) for address in found if not str(address).startswith(("10.77.0.", "fd77::"))}
