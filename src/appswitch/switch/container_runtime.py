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
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.container import (
    command_line,
    engine_networks,
    engines,
    files,
    firewall,
    init,
    install,
    native,
    network,
    placement,
    podman,
    selinux,
    spec,
    state,
)
from appswitch.container import options as wishes
from appswitch.container.facts import Facts
from appswitch.container.spec import Document
from appswitch.control import client, wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import AttachDescriptors, Drain, RegisterProgram, ServeContainer
from appswitch.launch import host_files
from appswitch.launch.namespace_setup import Plan, SetupError
from appswitch.model import draining
from appswitch.model.address import pack, unpack
from appswitch.model.containers.container import POD, Container
from appswitch.model.identity import DOMAIN, Refusal, link_local
from appswitch.model.program_spec import ProgramSpec
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Entry
from appswitch.text import duration

log = logging.getLogger("appswitch.supervisor")

#: Of the exchanges with the two programs of native/container.
VERSION = 1
_NOTES = "appswitch.json"
#: Seconds between two questions whether a container is drained, and that the answer may be late.
_ASK_EVERY, _LATE = 0.05, 2.0


class Notes(NamedTuple):
    """What `create` leaves in the bundle for `start`.

    `hosts`, `resolv_conf`: the paths of the container's own files; "" where it keeps the engine's.
    """

    wishes: wishes.ContainerOptions
    first_fd: int
    hosts: str
    resolv_conf: str = ""
    mode: native.Mode = native.Mode()
    facts: Facts = Facts("")

    def document(self) -> list[object]:
        return [*self[:-1], asdict(self.facts)]

    @classmethod
    def of(cls, document: list[Any]) -> Notes:
        """Released versions wrote the first three fields."""
        wished, first_fd, hosts, *rest = document
        more = (rest[0], native.Mode(*rest[1]), Facts(**rest[2])) if rest else ()
        return cls(wishes.ContainerOptions(*wished), first_fd, hosts, *more)


def serve(fd: int, run_dir: RunDir, containers: list[Entry], egress: str) -> None:
    """Answer the runtime at this connection. `containers`: the programs in containers. `egress`: the default."""
    runtime = socket.socket(fileno=fd)
    runtime.setblocking(True)
    problem, call = None, None
    try:
        call = _Call(runtime, run_dir, containers, egress)
        call.answer()
    except (Refusal, SwitchError, SetupError) as error:
        problem = wishes.flags_to_labels(str(error))
    except OSError as error:
        problem = f"the switch cannot prepare the container ({error}): fix that, or try again"
    except Exception:
        log.exception("a container could not be prepared")
        problem = f"the engine's files have an unexpected format: see {run_dir.log}, and report it"
    if problem is not None and call is not None:
        problem = selinux.with_hint(call.config, problem)
    with suppress(OSError):  # runc has failed, and the runtime has gone
        wire.send(runtime, {"ok": True} if problem is None else {"ok": False, "error": problem[:600]})


class _Call:
    """One call of the runtime."""

    def __init__(self, runtime: socket.socket, run_dir: RunDir, containers: list[Entry], egress: str) -> None:
        self._runtime, self._run_dir, self._containers, self._egress = runtime, run_dir, containers, egress
        #: The container's, once it has been read.
        self.config: Document = {}
        self._pid, _ = wire.credentials(runtime)
        caller = Path(f"/proc/{self._pid}")
        if not self._pid or not (caller / "ns/pid").samefile("/proc/self/ns/pid"):
            raise Refusal("engine and switch are in different PID namespaces: start the switch beside the engine")
        self._line = command_line.parse(os.fsdecode((caller / "cmdline").read_bytes()).split("\0")[1:-1])
        # Paths are the engine's, which may have a mount namespace of its own.
        os.chdir(caller / "cwd")
        podman.load_sqlite()  # now, because the engine's root may not have our Python
        os.chroot(caller / "root")
        self._init = (caller / "exe").readlink().with_name(init.NAME)

    def answer(self) -> None:
        if self._line.command == "create":
            self._create(Path(self._line.bundle).absolute())
            return
        bundle, pid = state.read(self._line, self._init.parent)
        config = self.config = _read(bundle / "config.json")
        document = json.loads((bundle / _NOTES).read_bytes())
        if document is None:
            self._run_runc([])
        elif (notes := Notes.of(document)).mode.native:
            if self._line.command == "start":
                self._start_natively(notes.mode, pid)
            self._run_runc([])
        elif self._line.command == "exec":
            self._exec(config)
        elif self._line.command == "kill":
            self._kill(notes.wishes)
        else:
            self._start(config, notes, pid)

    def _run_runc(self, fds: list[int]) -> None:
        wire.send(self._runtime, {"ok": True}, fds)
        for fd in fds:
            os.close(fd)

    def _create(self, bundle: Path) -> None:
        path, first_fd = bundle / "config.json", self._line.first_fd
        original = path.read_bytes()
        config = self.config = json.loads(original)
        facts = engines.facts(self._line.container, bundle, config)
        if facts is None:
            _write(bundle / _NOTES, None)
            self._run_runc([])
            return
        wished = wishes.decide(facts, scoped=install.has_scoped_names(self._init.parent))
        config = self._join_engines_namespace(config)
        notes, fds = Notes(wished, first_fd, "", "", self._mode(wished, facts, config), facts), []
        if not notes.mode.native:
            check_request(wished.request)
            notes, mounts = _own_files(notes, config, facts.folder or str(bundle))
            config, fds = spec.for_runc(config, first_fd, mounts), init.descriptors(self._init)
        _write(bundle / _NOTES, notes.document())
        try:
            _write(path, config)
            self._run_runc(fds)
            self._runtime.recv(1)  # returns when runc has ended
        finally:
            path.write_bytes(original)  # Podman takes the capabilities of an exec from there

    def _join_engines_namespace(self, config: Document) -> Document:
        """For `--network container:` an engine names the namespace of that container's process, which is ours."""
        if path := spec.network_path(config):
            for entry in self._containers:
                with suppress(FileNotFoundError):
                    if os.path.samefile(path, f"/proc/{entry.pid}/ns/net"):
                        return spec.with_network(config, network.namespace_path(entry.fds["engine"][0]))
        return config

    def _mode(self, wished: wishes.ContainerOptions, facts: Facts, config: Document) -> native.Mode:
        path = spec.network_path(config)
        on_host = facts.host_network or path is None or (bool(path) and self._is_hosts(path))
        firewalled = bool(path) and not on_host and firewall.exists(path or "", by_rules=facts.owner.startswith(POD))
        return native.decide(wished, config, on_host=on_host, firewalled=firewalled)

    def _is_hosts(self, namespace: str) -> bool:
        return any(os.path.samefile(namespace, f"/proc/{pid}/ns/net") for pid in (self._pid, os.getpid()))

    def _start_natively(self, mode: native.Mode, pid: int) -> None:
        if mode.firewalled and not self._is_hosts(f"/proc/{pid}/ns/net"):
            firewall.mark(pid)
            with self._switch() as switch:
                switch.request(ServeContainer(firewalled=network.sandbox_of(network.socket_in_namespace(pid))))
        self._warn(pid, mode.warning)

    def _warn(self, pid: int, warning: str, *, logged: bool = False) -> None:
        """Engines show a runtime's output only if it fails, so this goes to the container's standard error."""
        if warning:
            if not logged:
                log.warning("container %s: %s", self._line.container[:12], warning)
            with suppress(OSError):  # it has none
                os.write(init.copy_from(pid, 2), f"appswitch: warning: {warning}\n".encode())

    def _start(self, config: Document, notes: Notes, pid: int) -> None:
        engine = network.socket_in_namespace(pid)
        if self._is_hosts(f"/proc/{pid}/ns/net"):
            raise Refusal(native.HOST_NETWORK)
        hosts, resolv_conf = (_mounted(config, path) for path in (host_files.HOSTS, host_files.RESOLV_CONF))
        hostname, leads_outside = network.hostname_of(pid), network.has_default_route(pid)
        places = engine_networks.describe(notes.facts, pid, network.attachments(engine))
        address = files.engine_address(hosts, hostname) or next((each.address for each in places), "")
        found = Container(
            self._line.container, notes.wishes.owner, address, None, files.resolvers(resolv_conf)
        )._replace(
            sandbox=network.sandbox_of(engine),
            attachments=[each._replace(internal=each.internal or not leads_outside) for each in places],
            pod_uid=notes.facts.pod_uid,
        )
        running = [(entry.identity, entry.container) for entry in self._containers if entry.container]
        request, container = placement.place(notes.wishes, found, running)
        if not leads_outside:
            request["options"].setdefault("egress", "deny")
        if container.plain and container.engine_first and self._egress == "allow" and "egress" in request["options"]:
            request["options"]["egress"] = "allow"  # never by a gateway; its engine may connect it to a way out later
        with socket.socket(fileno=init.copy_from(pid, notes.first_fd + 1)) as to_init:
            self._run_runc([])
            ours = self._attach(to_init, config, request, container, engine)
            if notes.hosts:
                # On a network without communication between containers, only its own addresses work for a link.
                linked = [] if any(each.isolated for each in places) else running
                own = placement.hostname_address(container, ours["vip"])
                others = {other.address: unpack(who.vip) for who, other in linked} | {address: own}
                Path(notes.hosts).write_bytes(files.hosts_file(hosts, hostname, own, others))
            if notes.resolv_conf:
                Path(notes.resolv_conf).write_bytes(files.resolver_file(resolv_conf, ours["nameserver"], DOMAIN))
            self._warn(pid, notes.mode.warning)
            for warning in ours["warnings"]:
                self._warn(pid, warning, logged=True)
            init.release(to_init)

    def _programs(self) -> list[Entry]:
        return [entry for entry in self._containers if entry.container and entry.container.id == self._line.container]

    def _kill(self, wished: wishes.ContainerOptions) -> None:
        """Drain it first if it is to end. The runtime sends the signal after the second reply."""
        wire.send(self._runtime, {"ok": True})
        # Clients that find it through its engine expect it to serve until it closes its listeners.
        if not wished.is_stop_signal(self._line.signal) or (wished.plain and wished.engine_first):
            return
        programs = [entry.number for entry in self._programs()]
        action, latest = draining.WITHDRAW, time.monotonic() + wished.drain + _LATE
        while time.monotonic() < latest and (switch := client.connect(self._run_dir, uid=0)):
            with switch, suppress(client.Ended):
                request = Drain(action=action, programs=programs, seconds=wished.drain)
                if not any(row["waiting"] for row in switch.request(request)["result"]):
                    return
                action = draining.SHOW
            time.sleep(_ASK_EVERY)

    def _exec(self, config: Document) -> None:
        same = self._programs()
        if not same or (container := same[-1].container) is None:
            raise Refusal("the switch that served this container has stopped, so it has no network: restart it")
        path = Path(self._line.process)
        process = _read(path)
        if process.get("capabilities") is None:
            process["capabilities"] = config["process"].get("capabilities")
        _write(path, spec.with_init(process, self._line.first_fd))
        fds = init.descriptors(self._init)
        with socket.socket(fileno=os.dup(fds[1])) as to_init:
            self._run_runc(fds)
            request, [engine] = _request_like(same[-1]), same[-1].fds["engine"]
            container = container._replace(is_exec=True)
            ours = self._attach(to_init, config | {"process": process}, request, container, engine)
            self._warn(ours["pid"], native.exec_warning(config["process"], process))
            init.release(to_init)

    def _switch(self) -> client.Connection:
        switch = client.connect(self._run_dir, uid=0)
        if switch is None:
            raise SwitchError("the switch has gone down: start it with `sudo appswitch up`, then try again")
        return switch

    def _attach(
        self, to_init: socket.socket, config: Document, request: wire.Message, container: Container, engine: int
    ) -> wire.Message:
        """Make the process at `to_init` a program of the switch; returns its registration and its pid.

        `engine`: see `Entry`.
        """
        pid, listener = init.confine(to_init, spec.capability_masks(config["process"]), self._runtime)
        argv = check_request({}, config["process"]["args"]).argv
        with self._switch() as switch:
            ours: wire.Message = switch.request(RegisterProgram(**request, argv=argv, pid=pid, container=container))
            vip: str = ours["vip"]
            places = [(each.address, each.prefix) for each in container.attachments]
            plan = Plan(
                False,
                ours["addresses"],
                ours["nameserver"],
                ours["resolv_conf"],
                source4=unpack(link_local(pack(vip))) if ":" in vip else "",
                engine=places,
                owns_port_53=container.owns_port_53,
                as_engine=container.engine_first and container.private and ":" not in vip,
                gateway=network.gateway(engine),
            )
            sysctls = network.ipv6_sysctls(engine) if plan.as_engine and container.plain else {}
            made = network.set_up(pid, listener, engine, plan, sysctls | (config["linux"].get("sysctl") or {}))
            counts = made.counts | {"engine": 1}
            switch.request(AttachDescriptors(device=made.device, fds=counts), [*made.fds, engine])
        return ours | {"pid": pid}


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
            ProgramSpec.link: [f"{alias}={name}" for alias, name in options.link.items()],
        }
    )
    return spec.request()


def _own_files(notes: Notes, config: Document, folder: str) -> tuple[Notes, list[Document]]:
    """Make the files that replace the engine's; returns the notes with their paths, and their mounts."""
    mounts = []
    if not notes.wishes.engine_first:
        notes = notes._replace(resolv_conf=f"{folder}/appswitch.resolv.conf")
        mounts.append(_own_file(config, host_files.RESOLV_CONF, notes.resolv_conf, writable=False))
    if not notes.wishes.engine_first or notes.wishes.request["ip"]:
        notes = notes._replace(hosts=f"{folder}/appswitch.hosts")
        mounts.append(_own_file(config, host_files.HOSTS, notes.hosts, writable=bool(notes.facts.folder)))
    return notes, mounts


def _own_file(config: Document, destination: str, path: str, *, writable: bool) -> Document:
    """Make a file in place of the engine's; `start` fills it. `writable`: if the engine's is."""
    theirs = spec.mount_at(config, destination)
    Path(path).write_bytes(b"")
    os.chmod(path, 0o644)
    if theirs:
        owner = os.stat(theirs["source"])
        os.chown(path, owner.st_uid, owner.st_gid)
    return spec.file_mount(path, destination, writable=writable and "ro" not in theirs.get("options", ["ro"]))


def _mounted(config: Document, destination: str) -> bytes:
    """The file that the engine wants there."""
    source = spec.mount_at(config, destination).get("source", "")
    return Path(source).read_bytes() if os.path.isfile(source) else b""


def _read(path: Path) -> Document:
    document: Document = json.loads(path.read_bytes())
    return document


def _write(path: Path, document: object) -> None:
    path.write_bytes(json.dumps(document).encode())
