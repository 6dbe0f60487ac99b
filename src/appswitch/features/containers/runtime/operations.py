"""The switch's side of a container's `create`, `start`, `exec` and `kill`, requested by native/container/runc.c.

Each request runs in a short-lived fork of the supervisor, whose exit closes its descriptors. It asks the supervisor for
an identity, as `appswitch run` does. An exec becomes one more program with the container's identity, and joins its
network namespace, as the containers of a pod do.

The *engine* is Docker, Podman or the like, and an *engine namespace* the network namespace that it made. The *runtime*
is runc.c, which the engine calls in place of runc. `init` is our helper that runs first in the container. A *native*
container runs under runc without AppSwitch. A *plain* one has no appswitch.* label. With `engine_first`, it uses the
engine's DNS and sees the engine's address as its own.
"""

import json
import logging
import os
import socket
import time
from contextlib import closing, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.control import client, wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import AttachDescriptors, ChangeLocalServices, Drain, RegisterProgram, ServeContainer
from appswitch.features.containers import install
from appswitch.features.containers.engines import detection, name_sources, networks, pod_files, podman, projects
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import (
    files,
    init,
    native,
    network,
    network_sharing,
    placement,
    profile,
    runc,
    selinux,
    sharing,
    spec,
)
from appswitch.features.containers.runtime.options import (
    ContainerOptions,
    decide,
    empty_value_warnings,
    flags_to_labels,
)
from appswitch.features.containers.runtime.spec import Document
from appswitch.features.containers.supervisor import firewall, socket_mirror
from appswitch.launch import host_files, peer_names
from appswitch.launch.namespace_setup import NamespacePlan, SetupError
from appswitch.linux.isolation import control_groups, untrusted
from appswitch.linux.network import proc_net
from appswitch.model.address import pack, unpack
from appswitch.model.containers import detours, namespace_changes
from appswitch.model.containers.container import POD, Container, grantee
from appswitch.model.identity import DOMAIN, Refusal, link_local
from appswitch.model.options import links, proxy_variables
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.model.serving import draining
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import ProgramEntry
from appswitch.table.store import Table
from appswitch.util import formats, previous_release
from appswitch.util.text import duration

log = logging.getLogger("appswitch.supervisor")

#: The version of the protocol with the two programs in native/container.
VERSION = formats.CONTAINER_RUNTIME
NOTES_FILE = "appswitch.json"
#: Seconds between checks whether a container is drained, and extra seconds allowed beyond its drain time.
_DRAIN_POLL_INTERVAL, _DRAIN_GRACE = 0.05, 2.0


class BundleNotes(NamedTuple):
    """What `create` saves for later commands. `hosts` and `resolv_conf` are paths, or "" to keep the engine's."""

    options: ContainerOptions
    first_fd: int  # the first descriptor number after those that the engine passes to the container
    hosts: str
    resolv_conf: str = ""
    mode: native.Mode = native.Mode()
    facts: Facts = Facts("")

    def document(self) -> list[object]:
        return [*self[:-1], asdict(self.facts)]

    @classmethod
    def of(cls, document: list[Any]) -> BundleNotes:
        """Parse the saved form."""
        container_options, first_fd, hosts, resolv_conf, mode, facts = document
        return cls(
            ContainerOptions(*container_options), first_fd, hosts, resolv_conf, native.Mode(*mode), Facts(**facts)
        )


def serve(fd: int, run_dir: RunDir, containers: list[ProgramEntry], egress: str, guard: str) -> None:
    """Handle one request on the connection `fd`.

    `egress` is the switch's default for `--egress`. `guard` is its control group if that has the hook of
    `linux/isolation/socket_guard.py`, or else "".
    """
    runtime = socket.socket(fileno=fd)
    runtime.setblocking(True)
    problem, call = None, None
    try:
        call = _RuntimeCall(runtime, run_dir, containers, egress, guard)
        call.answer()
    except (Refusal, SwitchError, SetupError) as error:
        problem = flags_to_labels(str(error))
    except OSError as error:
        problem = f"the switch cannot prepare the container ({error}): fix that, or try again"
    except Exception:
        log.exception("a container could not be prepared")
        problem = f"the engine's files have an unexpected format: see {run_dir.log}, and report it"
    if problem is not None and call is not None:
        problem = selinux.with_hint(call.config, problem)
    with suppress(OSError):  # runc has failed, and the runtime has exited
        wire.send(runtime, {"ok": True} if problem is None else {"ok": False, "error": problem[:600]})


class _RuntimeCall:
    def __init__(
        self, runtime: socket.socket, run_dir: RunDir, containers: list[ProgramEntry], egress: str, guard: str
    ) -> None:
        self._runtime, self._run_dir, self._containers, self._egress = runtime, run_dir, containers, egress
        self._guard = guard
        #: The container's config.json, once it has been read.
        self.config: Document = {}
        self._pid, _ = wire.peer_credentials(runtime)
        caller = Path(f"/proc/{self._pid}")
        if not self._pid or not (caller / "ns/pid").samefile("/proc/self/ns/pid"):
            raise Refusal("engine and switch are in different PID namespaces: start the switch beside the engine")
        self._args = runc.parse(os.fsdecode((caller / "cmdline").read_bytes()).split("\0")[1:-1])
        # Paths are the engine's, which may have a mount namespace of its own.
        os.chdir(caller / "cwd")
        podman.load_sqlite()  # now, because the engine's root may not have our Python
        os.chroot(caller / "root")
        self._init = (caller / "exe").readlink().with_name(init.NAME)

    def answer(self) -> None:
        if self._args.command == "create":
            self._create(Path(self._args.bundle).absolute())
            return
        bundle, pid = runc.read_state(self._args, self._init.parent)
        config = self.config = json.loads((bundle / "config.json").read_bytes())
        document = json.loads((bundle / NOTES_FILE).read_bytes())
        if document is None:  # `create` left this container to runc
            self._run_runc([])
        elif (notes := BundleNotes.of(document)).mode.native:
            if self._args.command == "start":
                self._start_natively(notes, pid)
            self._run_runc([])
        elif self._args.command == "exec":
            self._exec(config)
        elif self._args.command == "kill":
            self._kill(notes.options)
        else:
            self._start(config, notes, pid)

    def _run_runc(self, fds: list[int]) -> None:
        """Tell the runtime to run runc, and to pass these descriptors on to the container."""
        wire.send(self._runtime, {"ok": True}, fds)
        for fd in fds:
            os.close(fd)

    def _create(self, bundle: Path) -> None:
        """Save the notes, and have runc create the container from a config.json that starts `init`, unless native."""
        path, first_fd = bundle / "config.json", self._args.first_fd
        original = path.read_bytes()
        config = self.config = json.loads(original)
        if (facts := detection.facts(self._args.container, bundle, config)) is None:
            pod_files.keep_resolv_conf(bundle, config)
            _write(bundle / NOTES_FILE, None)
            self._run_runc([])
            return
        if facts.engine == "cri":
            facts = pod_files.add_to(facts, bundle, config)
        folder = self._init.parent
        container_options = decide(
            facts, scoped=install.has_scoped_names(folder), outside_first=install.has_outside_first(folder)
        )
        config = self._join_engines_namespace(config)
        joined = spec.network_path(config)
        own_egress = container_options.request["options"].get("egress")
        container_options = network_sharing.inherit_limits(container_options, joined, self._containers)
        inherits_egress = container_options.request["options"].get("egress") != own_egress
        mode = self._mode(container_options, facts, config, inherits_egress=inherits_egress)
        notes = BundleNotes(container_options, first_fd, "", "", mode, facts)
        fds: list[int] = []
        if not notes.mode.native:
            if check_request(container_options.request).options.io_uring:
                profile.check_io_uring(config["linux"].get("seccomp"))
            notes, mounts = _own_files(notes, config, facts.folder or str(bundle))
            config, fds = spec.for_runc(config, first_fd, mounts), init.descriptors(self._init)
        _write(bundle / NOTES_FILE, notes.document())
        try:
            _write(path, config)
            self._run_runc(fds)
            self._runtime.recv(1)  # this returns when runc has exited
        finally:
            path.write_bytes(original)  # Podman reads the capabilities of an exec from this file

    def _join_engines_namespace(self, config: Document) -> Document:
        """Redirect `--network container:X` from the namespace that we made for X to the one that the engine made."""
        if path := spec.network_path(config):
            for entry in self._containers:
                with suppress(FileNotFoundError):
                    if os.path.samefile(path, f"/proc/{entry.pid}/ns/net"):
                        return spec.with_network(config, network.namespace_path(entry.engine_socket))
        return config

    def _mode(
        self, container_options: ContainerOptions, facts: Facts, config: Document, *, inherits_egress: bool
    ) -> native.Mode:
        path = spec.network_path(config)
        on_host = facts.host_network or path is None or (bool(path) and self._is_host_namespace(path))
        firewalled, in_pod = False, facts.owner.startswith(POD)
        if path and not on_host:  # a service mesh's rules need its sidecar and the pod's containers in one namespace
            firewalled = in_pod and firewall.has_rules_at(path)
            if not firewalled and network.is_marked_firewalled(path):
                # After a debug container has left without rules, a restarted container belongs with its siblings.
                may_rejoin = not (native.may_set_rules(config["process"]) or firewall.has_rules_at(path))
                if may_rejoin and network_sharing.has_only_siblings(path, self._containers, in_pod=in_pod):
                    return native.Mode(firewalled=True)
                firewalled = True

        def find_restriction() -> str:
            with closing(Table(self._run_dir.table)) as table:
                access = table.policy.access()
                return native.restriction_of(container_options, self._egress, access, inherits_egress=inherits_egress)

        return native.decide(
            container_options, config, on_host=on_host, firewalled=firewalled, find_restriction=find_restriction
        )

    def _is_host_namespace(self, namespace: str) -> bool:
        return any(os.path.samefile(namespace, f"/proc/{pid}/ns/net") for pid in (self._pid, os.getpid()))

    def _start_natively(self, notes: BundleNotes, pid: int) -> None:
        if notes.mode.firewalled and not self._is_host_namespace(f"/proc/{pid}/ns/net"):
            network.mark_firewalled(pid)
            with self._switch() as switch:
                switch.request(ServeContainer(firewalled=network.engine_namespace_of(network.socket_in_namespace(pid))))
        self._warn_of_options(pid, notes)

    def _warn_of_options(self, pid: int, notes: BundleNotes) -> None:
        for warning in (notes.mode.warning, *empty_value_warnings(notes.facts)):
            self._warn(pid, warning)

    def _warn(self, pid: int, warning: str, *, logged: bool = False) -> None:
        """Write a warning to the container's stderr, because engines show a runtime's output only on failure."""
        if warning:
            if not logged:
                log.warning("container %s: %s", self._args.container[:12], warning)
            with suppress(OSError):  # the container has no standard error
                os.write(init.copy_from(pid, 2), f"appswitch: warning: {warning}\n".encode())

    def _start(self, config: Document, notes: BundleNotes, pid: int) -> None:
        """Register the container, fill in its /etc/hosts and resolv.conf, and let `init` run its command."""
        engine = network.socket_in_namespace(pid)
        if self._is_host_namespace(f"/proc/{pid}/ns/net"):
            raise Refusal(native.HOST_NETWORK)
        hosts, resolv_conf = (_mounted(config, path) for path in (host_files.HOSTS, host_files.RESOLV_CONF))
        hostname, leads_outside = network.hostname_of(pid), proc_net.has_default_route(pid)
        attachments = networks.describe(notes.facts, pid, network.attachments(engine))
        address = files.engine_address(hosts, hostname) or next((attachment.address for attachment in attachments), "")
        if not leads_outside:
            attachments = [attachment._replace(internal=True) for attachment in attachments]
        described = Container(self._args.container, notes.options.owner, address, None, files.resolvers(resolv_conf))
        engine_namespace = network.engine_namespace_of(engine)
        described = described._replace(
            engine_namespace=engine_namespace, attachments=attachments, pod_uid=notes.facts.pod_uid
        )
        described = described._replace(is_own_upstream=placement.is_own_upstream(notes.facts.upstreams, attachments))
        if notes.options.scoped and install.has_local_services(self._init.parent) and not described.in_pod:
            described = described._replace(has_local_services=True)
            self._report_project(notes.facts)
        has_list = bool(notes.options.request["options"].get("egress_allow"))
        described = name_sources.describe(described, notes.facts, resolv_conf, has_list=has_list)
        running = [(entry.identity, entry.container) for entry in self._containers if entry.container]
        request, container = placement.place(notes.options, described, running)
        container = namespace_changes.with_detour(container, (), detours.NET_ADMIN if notes.mode.firewalled else "")
        container = namespace_changes.with_detour(container, (), detours.CHOSEN if notes.options.by_engine else "")
        if not leads_outside:
            request["options"].setdefault("egress", "deny")
        if container.plain and container.engine_first and self._egress == "allow" and "egress" in request["options"]:
            # Never use a gateway; the engine may attach an outside network later.
            request["options"]["egress"] = "allow"
        # Only Landlock keeps it from tracing others' processes, such as a pod's pause, which have no allow list.
        needs_landlock = notes.options.enforces_allow_list and not spec.has_own_processes(config)
        container = container._replace(guarded=not needs_landlock and self._is_guarded(container, pid))
        sibling = network_sharing.find_sibling(request, container, self._containers, self._egress)
        # `init` has held our end of its socket pair since `create`, as the second of `init.descriptors`.
        with socket.socket(fileno=init.copy_from(pid, notes.first_fd + 1)) as to_init:
            self._run_runc([])
            registration = self._attach(to_init, config, request, container, engine, sibling)
            if notes.hosts:
                # On a network that isolates its containers, a link can only use their own addresses.
                linked = [] if any(attachment.isolated for attachment in attachments) else running
                own_address = placement.hostname_address(container, registration["vip"])
                address_map = {other.address: unpack(identity.vip) for identity, other in linked}
                address_map[address] = own_address
                Path(notes.hosts).write_bytes(files.hosts_file(hosts, hostname, own_address, address_map))
            if notes.resolv_conf:
                content = files.resolver_file(resolv_conf, registration["nameserver"], DOMAIN)
                Path(notes.resolv_conf).write_bytes(content)
            self._warn_of_options(pid, notes)
            for warning in registration["warnings"]:
                self._warn(pid, warning, logged=True)
            init.release(to_init)

    def _is_guarded(self, container: Container, pid: int) -> bool:
        """Return whether the switch's cgroup hook confines the container whose first process this is."""
        if self._guard in ("", control_groups.path_of(pid)):
            return False
        running = [entry.container for entry in self._containers if entry.container]
        sees_host_processes = os.path.samefile(f"/proc/{pid}/ns/pid", f"/proc/{self._pid}/ns/pid")
        return sharing.may_use_guard(container, running, sees_host_processes=sees_host_processes)

    def _report_project(self, facts: Facts) -> None:
        """Tell the switch which services the container's Compose project has on this host."""
        if facts.project:
            local, shared = projects.services(facts)
            with self._switch() as switch:
                switch.request(ChangeLocalServices(add=local, remove=shared))

    def _programs(self) -> list[ProgramEntry]:
        return [entry for entry in self._containers if entry.container and entry.container.id == self._args.container]

    def _kill(self, container_options: ContainerOptions) -> None:
        """Drain the container if the signal stops it. The runtime sends the signal after the second reply."""
        wire.send(self._runtime, {"ok": True})
        # Clients that find it through its engine expect it to serve until it closes its listeners.
        relies_on_engine = container_options.plain and container_options.engine_first
        if relies_on_engine or not container_options.is_stop_signal(self._args.signal):
            return
        programs = [entry.number for entry in self._programs()]
        action, deadline = draining.WITHDRAW, time.monotonic() + container_options.drain + _DRAIN_GRACE
        while time.monotonic() < deadline and (switch := client.connect(self._run_dir, uid=0)):
            with switch, suppress(client.Disconnected):
                request = Drain(action=action, programs=programs, seconds=container_options.drain)
                if not any(row["waiting"] for row in switch.request(request)["result"]):
                    return
                action = draining.SHOW
            time.sleep(_DRAIN_POLL_INTERVAL)

    def _exec(self, config: Document) -> None:
        programs = self._programs()
        if not programs or (container := programs[0].container) is None:
            raise Refusal("the switch that served this container has stopped, so it has no network: restart it")
        path = Path(self._args.process)
        process = json.loads(path.read_bytes())
        if process.get("capabilities") is None:
            process["capabilities"] = config["process"].get("capabilities")
        if programs[0].options.enforces_allow_list and native.may_set_rules(process):
            raise Refusal(native.RULES_DEFEAT_LIST)
        _write(path, spec.with_init(process, self._args.first_fd))
        fds = init.descriptors(self._init)
        with socket.socket(fileno=os.dup(fds[1])) as to_init:
            self._run_runc(fds)
            request, [engine] = _request_like(programs[0]), programs[0].fds["engine"]
            cause = detours.NET_ADMIN if native.may_set_rules(process) else ""
            container = namespace_changes.with_detour(container._replace(is_exec=True), (), cause)
            registration = self._attach(to_init, config | {"process": process}, request, container, engine, programs[0])
            self._warn(registration["pid"], native.exec_warning(config["process"], process))
            with suppress(OSError):  # it runs all the same, and lists no connections
                socket_mirror.start(registration["pid"], self._run_dir.state)
            init.release(to_init)

    def _switch(self) -> client.ControlConnection:
        if (switch := client.connect(self._run_dir, uid=0)) is None:
            raise SwitchError("the switch has gone down: start it with `sudo appswitch up`, then try again")
        return switch

    def _attach(
        self,
        to_init: socket.socket,
        config: Document,
        request: wire.Message,
        container: Container,
        engine: int,
        sibling: ProgramEntry | None,
    ) -> wire.Message:
        """Register the process at `to_init`, and return the reply with its pid.

        `engine` is a socket in its engine namespace. It joins the network namespace of `sibling`, if it can.
        """
        capabilities = spec.capability_masks(config["process"])
        shared = None if sibling is None else network_sharing.open_namespace(sibling)
        wanted = ProgramSpec.from_request(request)
        with self._switch() as switch:
            wait_flags = switch.request(wire.GetRelease()).get("wait_flags", previous_release.WAIT_FLAGS)
        pid, listener = init.confine(
            to_init,
            capabilities,
            self._runtime,
            shared=shared,
            guarded=container.guarded,
            traps_epoll=wanted.trap_epoll == "always",
            io_uring=wanted.io_uring,
            wait_flags=wait_flags,
        )
        joined = sibling if sibling is not None and network_sharing.has_joined(pid, sibling) else None
        container = container._replace(first_program=grantee(joined.number, joined.container) if joined else 0)
        argv = check_request({}, config["process"]["args"]).argv
        with self._switch() as switch:
            register = RegisterProgram(**request, argv=argv, pid=pid, container=container)
            if not container.is_exec:
                register.known_proxies = proxy_variables.urls(spec.environment(config["process"]))
            registration: wire.Message = switch.request(register)
            vip: str = registration["vip"]
            attachments = [(attachment.address, attachment.prefix) for attachment in container.attachments]
            plan = NamespacePlan(
                user=False,
                addresses=registration["addresses"],
                nameserver=registration["nameserver"],
                resolv_conf=registration["resolv_conf"],
                source4=unpack(link_local(pack(vip))) if ":" in vip else "",
                engine=attachments,
                owns_port_53=container.owns_port_53,
                as_engine=container.engine_first and container.private and ":" not in vip,
                gateway=network.gateway(engine),
                interfaces=network.interfaces(engine),
                multicast=container.has_multicast,
                mac=bytes.fromhex(registration.get("mac", "")),
            )
            sysctls = network.ipv6_sysctls(engine) if plan.as_engine and container.plain else {}
            own_sysctls = config["linux"].get("sysctl") or {}
            if joined is not None:
                setup = network_sharing.handover(pid, listener, joined, {} if container.is_exec else own_sysctls)
            else:
                setup = network.set_up(pid, listener, engine, plan, sysctls | own_sysctls)
            counts = setup.counts | {"engine": 1}
            values = (value.encode(errors="replace") for value in spec.environment(config["process"]).values())
            peers = peer_names.find(registration.get("running_names", ()), values)
            switch.request(AttachDescriptors(device=setup.device, fds=counts, peers=peers), [*setup.fds, engine])
        return registration | {"pid": pid}


def _request_like(entry: ProgramEntry) -> wire.Message:
    """Return the request for an exec in the entry's container. It inherits neither ports nor the health check."""
    options = entry.options
    converted: dict[Any, object] = {
        ProgramSpec.name: entry.identity.name,
        ProgramSpec.tags: entry.record()["tags"],
        ProgramSpec.egress_allow: [options.egress_allow] if options.egress_allow else [],
        ProgramSpec.wait_for: [f"{name}:{port}" if port else name for name, port, _ in options.wait_for],
        ProgramSpec.wait_timeout: duration.decimal(options.wait_timeout),
        ProgramSpec.link: links.as_texts(options.link, options.outside_links),
    }
    inherited = (field for field in FIELDS if field.inherited)
    given = {field: converted[field] if field in converted else getattr(options, field.key) for field in inherited}
    return ProgramSpec({field: value for field, value in given.items() if value is not False}).request()


def _own_files(notes: BundleNotes, config: Document, folder: str) -> tuple[BundleNotes, list[Document]]:
    """Create the files that replace the engine's. Returns the notes with their paths, and their mounts."""
    mounts = []
    if not notes.options.has_engine_names:
        notes = notes._replace(resolv_conf=f"{folder}/appswitch.resolv.conf")
        mounts.append(_own_file(config, host_files.RESOLV_CONF, notes.resolv_conf, writable=False))
    if not notes.options.has_engine_names or notes.options.request["ip"]:
        notes = notes._replace(hosts=f"{folder}/appswitch.hosts")
        mounts.append(_own_file(config, host_files.HOSTS, notes.hosts, writable=bool(notes.facts.folder)))
    return notes, mounts


def _own_file(config: Document, destination: str, path: str, *, writable: bool) -> Document:
    """Create an empty file to mount over the engine's, for `start` to fill. It is read-only if the engine's is."""
    engine_mount = spec.mount_at(config, destination)
    Path(path).write_bytes(b"")
    os.chmod(path, 0o644)
    if engine_mount:
        owner = os.stat(engine_mount["source"])
        os.chown(path, owner.st_uid, owner.st_gid)
    return spec.file_mount(path, destination, writable=writable and "ro" not in engine_mount.get("options", ["ro"]))


def _mounted(config: Document, destination: str) -> bytes:
    """Return the content of the file that the engine would mount at `destination`. It may be a user's volume."""
    return untrusted.read_file(spec.mount_at(config, destination).get("source", ""))


def _write(path: Path, document: object) -> None:
    path.write_bytes(json.dumps(document).encode())
