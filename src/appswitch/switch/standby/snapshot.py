"""The state of running programs, which a stopping switch passes to the standby process, and that to the next switch.

It contains none of the switch's settings, rules or cluster state, and no sockets on ports of the host.
"""

import json
import os
import socket
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path

from appswitch.control import wire
from appswitch.control.paths import RunDir
from appswitch.linux.sockets.fd_passing import MAX_FDS, receive_with_fds, send_with_fds
from appswitch.model.marks import CHECK, DRAIN, GATEWAY4, GATEWAY6, Mark
from appswitch.model.service import TCP
from appswitch.switch import published_ports
from appswitch.switch.fd_store import FdStore, StoredItem, descriptors, with_prefix
from appswitch.switch.registry import ProgramEntry, entries_of
from appswitch.switch.standby import access, holds
from appswitch.table.codec import encode_service, read_service
from appswitch.table.connections.ends import read_ends
from appswitch.table.store import Table
from appswitch.trap.addresses import reserved_ports
from appswitch.trap.answering import waiting_calls
from appswitch.trap.events import NOBODY
from appswitch.trap.recovery import handover, inheritance, touched_log
from appswitch.util import formats, release

#: Of the states (*marks*) that the service table has for a program, these are kept: health, drain and egress gateways.
_KEPT_MARKS = CHECK, DRAIN, GATEWAY4, GATEWAY6


@dataclass(slots=True)
class Snapshot:
    """A set of JSON documents with their descriptors, in the format of switch/fd_store.py. `items` has these keys:

    numbers              the next program number, as in the fd store
    pids                 {"pids"} of the workers, whose connections may still wait in listeners' queues
    access               the ID of the policy, and the grants (access.py)
    holds                the names of programs that have ended (holds.py)
    program/NUMBER       the program's entry, as in the fd store
    state/NUMBER         {"rows": services, "marks": health, "ends": connections, "threads": with unanswered calls,
                         "touched": the options that were set on unconnected sockets}
    socket/NUMBER/KEY    the descriptors that the program's worker had stored under KEY
    socket/0/KEY         undelivered connections that belong to no running program
    """

    items: FdStore = field(default_factory=dict)

    @classmethod
    def capture(cls, fd_store: FdStore, run_dir: RunDir, table: Table | None) -> Snapshot:
        """Capture the running programs in `fd_store`, borrowing their descriptors. `table` is None if removed."""
        items = {"numbers": fd_store["numbers"], "pids": StoredItem({"pids": []})}
        ends, threads = defaultdict(list), defaultdict(list)
        touched = defaultdict(list)
        if table is not None:
            items[access.KEY] = fd_store.get(access.KEY) or StoredItem(access.capture(table))
            items[holds.KEY] = fd_store.get(holds.KEY) or StoredItem(holds.capture(table))
            pids = memoryview(Path(run_dir.pids).read_bytes()).cast("Q")
            items["pids"] = StoredItem({"pids": [pid for pid in pids if pid]})
            for path in Path(run_dir.state).glob("ends-*"):
                for end in read_ends(str(path), with_options=True):
                    ends[end.program].append(inheritance.encode(end))
            for path in Path(run_dir.state).glob("pending-*[0-9]"):
                for thread, number in waiting_calls.unanswered(str(path)).items():
                    threads[number].append(thread)
            for path in Path(run_dir.state).glob("touched-*[0-9]"):
                for number, *option in touched_log.read(str(path)):
                    touched[number].append(option)
        for entry in running(fd_store):
            number = entry.number
            entry.places, entry.fds["ports"] = [], []
            items[f"program/{number}"] = entry.stored_item()
            # Only its row says that a UDP socket in the ephemeral range is a server.
            rows = table.services(number) if table else []
            marks = table.marks.of(number) if table else {}
            state = {
                "rows": [encode_service(replace(row, real=("", 0), epoch=b"")).hex() for row in rows],  # no host port
                "marks": {cause: mark for cause, mark in marks.items() if cause in _KEPT_MARKS},
                "ends": ends[number],
                "threads": threads[number],
                "touched": touched[number],
            }
            items[f"state/{number}"] = StoredItem(state)
        for key, item in with_prefix(fd_store, "worker/").items():
            own_key = key.partition("/")[2]
            if f"program/{(number := item.document['number'])}" in items:
                # A listener's other descriptors belong to its TCP port for other hosts.
                fds = item.fds[:1] if own_key.startswith(reserved_ports.KEY_PREFIX) else item.fds[:]
                items[f"socket/{number}/{own_key}"] = StoredItem({}, fds)
            elif own_key.startswith(handover.KEY_PREFIX):
                items[f"socket/{NOBODY}/{own_key}"] = StoredItem({}, item.fds[:])
        return cls(items)

    @property
    def pids(self) -> list[int]:
        return list(self.items["pids"].document["pids"])

    def restore_listeners(self, source: RunDir, target: RunDir, table: Table) -> None:
        """Write the listeners into the table of `target`, and link their sockets there. Raises OSError on failure."""
        for number, state in with_prefix(self.items, "state/").items():
            for cause, mark in state.document["marks"].items():
                table.marks.put([int(number)], cause, Mark(*mark))
            for text in state.document["rows"]:
                row = read_service(bytes.fromhex(text))
                # The listener was closed, or this is a temporary directory that no switch adopts.
                with suppress(OSError):
                    if row.proto == TCP:
                        os.link(f"{source}/{row.listener}", f"{target}/{row.listener}")
                table.put_service(row)

    def for_worker(self, number: int) -> dict[str, list[int]]:
        """Return the descriptors that the program's next worker needs, under the keys that workers use."""
        fds_by_key = {key: item.fds for key, item in with_prefix(self.items, f"socket/{number}/").items()}
        key = inheritance.key_of(number)
        if key not in fds_by_key:  # it exists if the last worker exited before reading it
            state = self.items[f"state/{number}"].document
            fds_by_key[key] = [inheritance.write(state["ends"], state["threads"], state["touched"])]
        return fds_by_key

    def without_program(self) -> dict[str, list[int]]:
        """Like `for_worker`, for the connections that belong to no program."""
        return {key: item.fds for key, item in with_prefix(self.items, f"socket/{NOBODY}/").items()}

    def send(self, sock: socket.socket) -> None:
        """Send the documents in a memfd, then the descriptors, over a SOCK_SEQPACKET socket. May raise OSError."""
        with open(os.memfd_create("appswitch-snapshot"), "w", encoding="ascii") as file:
            json.dump({key: [item.document, len(item.fds)] for key, item in self.items.items()}, file)
            file.seek(0)
            fds = [file.fileno(), *descriptors(self.items)]
            sock.send(json.dumps({"format": formats.STATE, "fds": len(fds)}).encode(), socket.MSG_NOSIGNAL)
            for start in range(0, len(fds), MAX_FDS):
                send_with_fds(sock, b".", fds[start : start + MAX_FDS])

    @classmethod
    def receive(cls, sock: socket.socket) -> Snapshot:
        """Receive a snapshot, and own its descriptors. Raises OSError, or ValueError for an unknown format."""
        if not (data := sock.recv(4096)):
            raise wire.PeerClosed("the standby process closed the connection")
        header = json.loads(data)
        if header["format"] > formats.STATE:
            raise ValueError("a newer version of AppSwitch left them")
        if header["format"] not in formats.READABLE_STATES:
            raise ValueError(f"a version before {release.PREVIOUS_VERSION} left them, and only that one can adopt them")
        fds: list[int] = []
        try:
            while expected := min(MAX_FDS, header["fds"] - len(fds)):
                _, received = receive_with_fds(sock)
                fds += received
                if len(received) != expected:
                    raise OSError("not all of their descriptors arrived: check `ulimit -Hn`")
            with open(fds.pop(0), encoding="ascii") as file:
                documents = json.load(file)
        except OSError, ValueError:
            for fd in fds:
                os.close(fd)
            raise
        unused_fds = iter(fds)
        items = {key: StoredItem(doc, list(islice(unused_fds, count))) for key, (doc, count) in documents.items()}
        return cls(items)


def running(fd_store: FdStore) -> list[ProgramEntry]:
    return [entry for entry in entries_of(fd_store) if not published_ports.has_exited(entry)]
