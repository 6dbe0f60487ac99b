"""The switch's part of a container's `create`, `start`, `exec` and `kill`, for native/container/runc.c.

Each runs in a process of its own, forked from the supervisor, which ends with it: descriptors are left to that.
It then asks the supervisor for an identity as `appswitch run` does. An exec is one more program with the same identity.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.container import command_line, engines, init, network, spec, state, wishes
from appswitch.container.spec import Document
from appswitch.launch import host_files
from appswitch.launch.namespace_setup import Plan, SetupError
from appswitch.model import draining, duration
from appswitch.model.address import pack, unpack
from appswitch.model.container import POD, Container
from appswitch.model.identity import Refusal, link_local
from appswitch.model.program_spec import ProgramSpec
from appswitch.switch import client, wire
from appswitch.switch.paths import RunDir, SwitchError
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Entry

log = logging.getLogger("appswitch.supervisor")

#: Of the exchanges with the two programs of native/container.
VERSION = 1
_NOTES = "appswitch.json"
#: Seconds between two questions whether a container is drained, and that the answer may be late.
_ASK_EVERY, _LATE = 0.05, 2.0


class Notes(NamedTuple):
    """What `create` leaves in the bundle for `start`. `hosts`: the path of the container's hosts file."""

    wishes: wishes.Wishes
    first_fd: int
    hosts: str


def serve(fd: int, run_dir: RunDir, containers: list[Entry]) -> None:
    """Answer the runtime at this connection. `containers`: the programs that run in containers."""
    runtime = socket.socket(fileno=fd)
    runtime.setblocking(True)
    problem = None
    try:
        _Call(runtime, run_dir, containers).answer()
    except (Refusal, SwitchError, SetupError) as error:
        problem = wishes.reworded(str(error))
    except OSError as error:
        problem = f"the switch cannot prepare the container ({error}): mend that, or try again"
    except Exception:
        log.exception("a container could not be prepared")
        problem = f"the engine's files are not as the switch knows them: see {run_dir.log}, and report it"
    with suppress(OSError):  # runc has failed, and the runtime has gone
        wire.send(runtime, {"ok": True} if problem is None else {"ok": False, "error": problem[:600]})


class _Call:
    """One call of the runtime."""

    def __init__(self, runtime: socket.socket, run_dir: RunDir, containers: list[Entry]) -> None:
        self._runtime, self._run_dir, self._containers = runtime, run_dir, containers
        self._pid, _ = wire.credentials(runtime)
        caller = Path(f"/proc/{self._pid}")
        if not self._pid or not (caller / "ns/pid").samefile("/proc/self/ns/pid"):
            raise Refusal("engine and switch are in different PID namespaces: start the switch beside the engine")
        self._line = command_line.parse(os.fsdecode((caller / "cmdline").read_bytes()).split("\0")[1:-1])
        # Paths are the engine's, which may have a mount namespace of its own.
        os.chdir(caller / "cwd")
        os.chroot(caller / "root")
        self._init = (caller / "exe").readlink().with_name(init.NAME)

    def answer(self) -> None:
        if self._line.command == "create":
            self._create(Path(self._line.bundle).absolute())
            return
        bundle, pid = state.read(self._line, self._init.parent)
        config = _read(bundle / "config.json")
        if self._line.command == "exec":
            self._exec(config)
        elif (notes := json.loads((bundle / _NOTES).read_bytes())) is None:
            self._run_runc([])
        elif self._line.command == "kill":
            self._kill(wishes.Wishes(*notes[0]))
        else:
            self._start(config, Notes(wishes.Wishes(*notes[0]), *notes[1:]), pid)

    def _run_runc(self, fds: list[int]) -> None:
        wire.send(self._runtime, {"ok": True}, fds)
        for fd in fds:
            os.close(fd)

    def _create(self, bundle: Path) -> None:
        path, first_fd = bundle / "config.json", self._line.first_fd
        original = path.read_bytes()
        config = json.loads(original)
        facts = engines.facts(self._line.container, bundle, config)
        spec.check_network(config, in_pod=facts is None or facts.owner.startswith(POD))
        if facts is None:
            _write(bundle / _NOTES, None)
            self._run_runc([])
            return
        notes = Notes(wishes.decide(facts), first_fd, f"{facts.folder or bundle}/appswitch.hosts")
        check_request(notes.wishes.request)
        files = [
            spec.file_mount(self._run_dir.resolv_conf, host_files.RESOLV_CONF),
            _hosts_mount(config, notes.hosts, on_disk=bool(facts.folder)),
        ]
        _write(bundle / _NOTES, notes)
        try:
            _write(path, spec.changed(config, first_fd, files))
            self._run_runc(init.descriptors(self._init))
            self._runtime.recv(1)  # returns when runc has ended
        finally:
            path.write_bytes(original)  # Podman takes the capabilities of an exec from there

    def _start(self, config: Document, notes: Notes, pid: int) -> None:
        engine = network.socket_beside(pid)
        if any(os.path.samefile(f"/proc/{pid}/ns/net", f"/proc/{host}/ns/net") for host in (self._pid, os.getpid())):
            raise Refusal(spec.HOST_NETWORK)
        running = [(entry.identity, entry.container) for entry in self._containers if entry.container]
        request = notes.wishes.request | {"ip": wishes.address(notes.wishes, running)}
        if not network.leads_outside(pid):
            request["options"].setdefault("egress", "deny")
        hosts = _mounted(config, host_files.HOSTS)
        resolvers = network.resolvers(_mounted(config, host_files.RESOLV_CONF))
        hostname = network.hostname_of(pid)
        address = network.engine_address(hosts, hostname)
        container = Container(self._line.container, notes.wishes.owner, address, notes.wishes.ports, resolvers)
        with socket.socket(fileno=init.copy_from(pid, notes.first_fd + 1)) as to_init:
            self._run_runc([])
            vip = self._attach(to_init, config, request | {"container": container}, engine)
            vips = {other.address: unpack(who.vip) for who, other in running} | {address: vip}
            Path(notes.hosts).write_bytes(network.hosts_file(hosts, hostname, vip, vips))
            init.release(to_init)

    def _programs(self) -> list[Entry]:
        return [entry for entry in self._containers if entry.container and entry.container.id == self._line.container]

    def _kill(self, wished: wishes.Wishes) -> None:
        """Drain it first if it is to end. The runtime sends the signal after the second reply."""
        wire.send(self._runtime, {"ok": True})
        if not wished.stops(self._line.signal):
            return
        request = {"op": "drain", "programs": [entry.number for entry in self._programs()], "seconds": wished.drain}
        action, latest = draining.WITHDRAW, time.monotonic() + wished.drain + _LATE
        while time.monotonic() < latest and (switch := client.connect(self._run_dir, uid=0)):
            with switch, suppress(client.Ended):
                if not any(row["waiting"] for row in switch.request(request | {"action": action})["result"]):
                    return
                action = draining.SHOW
            time.sleep(_ASK_EVERY)

    def _exec(self, config: Document) -> None:
        same = self._programs()
        if not same:
            raise Refusal("the switch that served this container has ended, so it has no network: restart it")
        path = Path(self._line.process)
        process = _read(path)
        if process.get("capabilities") is None:
            process["capabilities"] = config["process"].get("capabilities")
        _write(path, spec.with_init(process, self._line.first_fd))
        fds = init.descriptors(self._init)
        with socket.socket(fileno=os.dup(fds[1])) as to_init:
            self._run_runc(fds)
            self._attach(to_init, config | {"process": process}, _request_like(same[-1]), same[-1].fds["engine"][0])
            init.release(to_init)

    def _attach(self, to_init: socket.socket, config: Document, request: wire.Message, engine: int) -> str:
        """Make the process at `to_init` a program of the switch; its virtual IP. `engine`: see `Entry`."""
        pid, listener = init.confine(to_init, spec.capability_masks(config["process"]), self._runtime)
        switch = client.connect(self._run_dir, uid=0)
        if switch is None:
            raise SwitchError("the switch has gone down: start it with `sudo appswitch up`, then try again")
        argv = check_request({"argv": config["process"]["args"]}).argv
        with switch:
            ours = switch.request(request | {"op": "register", "argv": argv, "pid": pid})
            vip: str = ours["vip"]
            source4 = unpack(link_local(pack(vip))) if ":" in vip else ""
            plan = Plan(False, ours["addresses"], ours["nameserver"], ours["resolv_conf"], source4=source4)
            made = network.furnish(pid, listener, engine, plan, config["linux"].get("sysctl") or {})
            counts = made.counts | {"engine": 1}
            switch.request({"op": "attach", "device": made.device, "fds": counts}, [*made.fds, engine])
        return vip


def _request_like(entry: Entry) -> wire.Message:
    """Return the request for an exec in the entry's container. It inherits neither ports nor the health check."""
    options = entry.options
    spec = ProgramSpec(
        {
            ProgramSpec.name: entry.identity.name,
            ProgramSpec.tags: entry.record()["tags"],
            ProgramSpec.transport: options.transport,
            ProgramSpec.balance: options.balance,
            ProgramSpec.weight: options.weight,
            ProgramSpec.egress: options.egress,
            ProgramSpec.wait_for: [f"{name}:{port}" if port else name for name, port, _ in options.wait_for],
            ProgramSpec.wait_timeout: duration.decimal(options.wait_timeout),
        }
    )
    return spec.request() | {"container": entry.container}


def _hosts_mount(config: Document, path: str, *, on_disk: bool) -> Document:
    """Make the container's hosts file; `start` fills it. It may be written as the engine's may, but not in memory."""
    theirs = spec.mount_at(config, host_files.HOSTS)
    Path(path).write_bytes(b"")
    os.chmod(path, 0o644)
    if theirs:
        owner = os.stat(theirs["source"])
        os.chown(path, owner.st_uid, owner.st_gid)
    return spec.file_mount(path, host_files.HOSTS, writable=on_disk and "ro" not in theirs.get("options", ["ro"]))


def _mounted(config: Document, destination: str) -> bytes:
    """The file that the engine wants there."""
    source = spec.mount_at(config, destination).get("source", "")
    return Path(source).read_bytes() if os.path.isfile(source) else b""


def _read(path: Path) -> Document:
    document: Document = json.loads(path.read_bytes())
    return document


def _write(path: Path, document: object) -> None:
    path.write_bytes(json.dumps(document).encode())
