"""Lets programs that share a virtual IP reach each other's UDP ports over loopback and at that virtual IP.

Each program has its own network namespace, so routing rules must divert such datagrams to the relay.
`loopback_rules.py` computes the rules, and this file installs them whenever programs or their bound ports change. A
program that is alone on its virtual IP has none. A program's bind(2) is announced in advance, so that the rules are in
place before the call returns. A datagram that an outdated rule diverts is delivered back to its sender's namespace. A
container's loopback is private to its sandbox (the namespace that its engine made): see `shares_address`.

Ephemeral ports can collide between namespaces, so such clients appear to the others with a stand-in, an alias port.
"""

from __future__ import annotations

import errno
import logging
import os
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice

from appswitch.linux.rules import RoutingRule, Rules
from appswitch.linux.timers import Timer, Timers
from appswitch.model.address import ANY
from appswitch.model.service import Service
from appswitch.relay import loopback_rules, packets
from appswitch.relay.loopback_rules import ALIAS_PORTS, CpuBudget, LocalEndpoint, PortAliases, Retries, Socket
from appswitch.relay.program import RelayProgram
from appswitch.relay.remote_conversations import MAX_CANDIDATES

#: A directory with an empty file for each shared virtual IP, named in hex. Workers check it (trap.calls.bind).
SHARED_VIPS_DIRECTORY = "shared"

#: The CPU time that a program's binds may use here: a burst in seconds, then a fraction of the elapsed time.
_BIND_CPU_BURST, _BIND_CPU_SHARE = 0.2, 0.05
#: Seconds after which an announced bind(2) that was never confirmed expires.
_ANNOUNCEMENT_TIMEOUT = 5.0
#: How many concurrent binds of one port are tracked for a program.
_MAX_ANNOUNCEMENTS = 16
#: The CPU seconds that setting one program's rules may take. A few milliseconds are usual.
_MAX_RULES_CPU_TIME = 0.25

log = logging.getLogger("appswitch.relay")


class Loopback:
    def __init__(self, timers: Timers, run_dir: str) -> None:
        self._timers = timers
        #: Called when a program's bound ports must be read again, with the ports whose bind(2) was never confirmed.
        self.on_stale: Callable[[RelayProgram, Collection[int]], None] = lambda program, ports: None
        self._directory = os.path.join(run_dir, SHARED_VIPS_DIRECTORY)
        #: The virtual IPs that were shared under the previous relay process, which may have left rules behind.
        self._previously_shared: set[bytes] = set()
        with suppress(OSError):
            os.makedirs(self._directory, 0o700, exist_ok=True)
            for name in os.listdir(self._directory):
                with suppress(OSError, ValueError):  # leave unrelated files alone
                    self._previously_shared.add(bytes.fromhex(name))
                    os.unlink(os.path.join(self._directory, name))
        self._rules: dict[RelayProgram, Rules] = {}
        self._endpoints: defaultdict[bytes, dict[RelayProgram, frozenset[LocalEndpoint]]] = defaultdict(dict)
        self._sockets: dict[RelayProgram, frozenset[Socket]] = {}
        #: The ports about to be bound, with the time of each announcement, and the ports whose bind(2) has finished.
        self._announced: dict[RelayProgram, dict[int, list[float]]] = {}
        self._announcement_timer = Timer(timers, self._expire_announcements)
        self._finished_binds: defaultdict[RelayProgram, list[int]] = defaultdict(list)
        self._aliases: defaultdict[bytes, PortAliases[RelayProgram]] = defaultdict(PortAliases)
        self._capped: set[RelayProgram] = set()  # those for which reaching the limit of rules has been logged
        #: Programs whose rules could not be set, until that succeeds, and the state of their retries.
        self._failing: set[RelayProgram] = set()
        self._retries: dict[RelayProgram, Retries] = {}
        self._retry_timers: dict[RelayProgram, int] = {}
        self._budgets: dict[RelayProgram, CpuBudget] = {}

    def attach(self, program: RelayProgram, *, has_rules: bool = False) -> None:
        """Register a program, whose sockets `set_bound` reports later. With `has_rules`, old ones may be left."""
        if program.identity is not None and program.rule_socket is not None and program.diag is not None:
            used = has_rules or program.identity.vip in self._previously_shared
            self._add(program, Rules(program.rule_socket, used=used))

    def _add(self, program: RelayProgram, rules: Rules) -> None:
        assert program.identity is not None
        vip = program.identity.vip
        self._rules[program] = rules
        self._endpoints[vip][program] = frozenset()
        self._sockets[program] = frozenset()
        if len(self._endpoints[vip]) == 2:
            with suppress(OSError):
                os.close(os.open(self._marker_path(vip), os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o600))
        self._update_rules(vip)

    def detach(self, program: RelayProgram) -> None:
        """Unregister a program that has ended. Its rules disappear with its namespace."""
        self._failing.discard(program)
        self._retries.pop(program, None)
        self._timers.cancel(self._retry_timers.pop(program, 0))
        if program.identity is not None and program in self._rules:
            self._remove(program)
            self._update_rules(program.identity.vip)

    def _remove(self, program: RelayProgram) -> None:
        """Remove a program from its virtual IP's group, without updating the others' rules."""
        assert program.identity is not None
        vip = program.identity.vip
        group = self._endpoints[vip]
        del self._rules[program]
        del group[program], self._sockets[program]
        self._announced.pop(program, None)
        self._finished_binds.pop(program, None)
        self._budgets.pop(program, None)
        self._capped.discard(program)
        if vip in self._aliases:
            self._aliases[vip].remove_owner(program)
        if len(group) < 2:
            with suppress(OSError):
                os.unlink(self._marker_path(vip))
        if not group:
            self._endpoints.pop(vip, None)
            self._aliases.pop(vip, None)

    def _marker_path(self, vip: bytes) -> str:
        return os.path.join(self._directory, vip.hex())

    def only_other(self, program: RelayProgram) -> RelayProgram | None:
        """Return the other program of this one's virtual IP, or None unless there is exactly one."""
        group = self._endpoints.get(program.identity.vip, {}) if program.identity is not None else {}
        others = [other for other in islice(group, 3) if other is not program]
        return others[0] if len(others) == 1 and len(group) == 2 else None

    # ---- Bound ports ----

    def announce(self, program: RelayProgram, port: int) -> None:
        """Treat a port as bound at all addresses, from now until the announced bind(2) has finished.

        A program that has used up its CPU budget is ignored, because each bind may change the rules of all the others.
        """
        if program not in self._rules:
            return
        now, started_at = self._timers.now(), time.thread_time()
        budget = self._budgets.setdefault(program, CpuBudget(_BIND_CPU_BURST, _BIND_CPU_SHARE, now))
        if budget.has_time_left(now):
            times = self._announced.setdefault(program, {}).setdefault(port, [])
            times.append(now)
            del times[:-_MAX_ANNOUNCEMENTS]
            if not self._announcement_timer.pending:
                self._announcement_timer.start(_ANNOUNCEMENT_TIMEOUT)
            self._update_endpoints(program)
            budget.spend(time.thread_time() - started_at)  # CPU time, so that other processes' load is not charged

    def bind_finished(self, program: RelayProgram, port: int) -> None:
        """Note that an announced bind(2) has succeeded or failed. The next `set_bound` ends the announcement."""
        if program in self._rules:
            self._finished_binds[program].append(port)

    def set_bound(self, program: RelayProgram, sockets: Iterable[Socket]) -> bool:
        """Record the program's explicitly bound sockets. Return whether their closing must be reported too."""
        if program not in self._rules or program.identity is None:
            return False
        announced = self._announced.get(program, {})
        for port in self._finished_binds.pop(program, ()):
            if port in announced:
                announced[port].pop()
                if not announced[port]:
                    del announced[port]
        if not announced:
            self._announced.pop(program, None)
        if not self._announced:
            self._announcement_timer.cancel()
        self._sockets[program] = frozenset(sockets)
        self._update_endpoints(program)  # this may remove the program, if its rules cannot be set
        return bool(self._sockets.get(program)) and len(self._endpoints.get(program.identity.vip, ())) > 1

    def _update_endpoints(self, program: RelayProgram) -> None:
        """Recompute where the program receives datagrams, and update the group's rules if that has changed."""
        assert program.identity is not None
        vip = program.identity.vip
        announced = (Socket(ANY, port, dual=True) for port in self._announced.get(program, ()))
        sockets = (*self._sockets[program], *announced)
        endpoints = loopback_rules.bound_endpoints(vip, sockets, _engine_addresses(program), dns=program.engine_first)
        if endpoints != self._endpoints[vip][program]:
            self._endpoints[vip][program] = endpoints
            self._update_rules(vip)

    def _update_rules(self, vip: bytes) -> None:
        """Install the group's rules. A program for which that fails is removed, and the rest are planned again."""
        while failed := self._install(self._plan(vip)):
            for program, error in failed:
                rules = self._rules[program]
                self._remove(program)
                self._schedule_retry(program, rules, error)

    def _plan(self, vip: bytes) -> dict[RelayProgram, frozenset[RoutingRule]]:
        """Compute each program's rules, by sandbox. There, the member None has the endpoints of all other sandboxes."""
        group = self._endpoints.get(vip, {})
        sandboxes: defaultdict[int, dict[RelayProgram | None, frozenset[LocalEndpoint]]] = defaultdict(dict)
        for program, endpoints in group.items():
            sandboxes[program.sandbox_id][program] = endpoints
        plan: dict[RelayProgram, frozenset[RoutingRule]] = {}
        for sandbox_id, members in sandboxes.items():
            first = next(iter(members))
            assert first is not None
            if len(sandboxes) > 1:
                members[None] = frozenset(
                    endpoint
                    for other, endpoints in group.items()
                    if other.sandbox_id != sandbox_id
                    for endpoint in endpoints
                    if endpoint.destination in loopback_rules.own_addresses(vip)
                    and first.shares_address(other, endpoint.destination)
                )
            planned = loopback_rules.plan(vip, members, _engine_addresses(first))
            plan |= {program: rules for program, rules in planned.items() if program is not None}
        return plan

    def _schedule_retry(self, program: RelayProgram, rules: Rules, error: OSError) -> None:
        """Log a failure to set rules and schedule a retry, except after a timeout, which the program's owner caused."""
        retry_at = None
        if error.errno != errno.ETIMEDOUT:
            # The rules that are already set would divert datagrams of a program that is no longer tracked.
            rules.clear()
            retry_at = self._retries.setdefault(program, Retries()).failed(self._timers.now())
        if retry_at is not None:
            self._retry_timers[program] = self._timers.call_at(retry_at, partial(self._retry, program, rules))
        if retry_at is None or program not in self._failing:
            duration = "any more" if retry_at is None else "until its rules can be set"
            log.warning("UDP over loopback of %s does not reach others %s: %s", program.name, duration, error)
        self._failing.add(program)

    def _install(self, plan: dict[RelayProgram, frozenset[RoutingRule]]) -> list[tuple[RelayProgram, OSError]]:
        """Install the rules that have changed. Return the programs for which that failed, each with its error."""
        failed = []
        for program, wanted in plan.items():
            rules = self._rules[program]
            if wanted == rules.current:
                continue
            if len(wanted) >= loopback_rules.MAX_RULES and program not in self._capped:
                self._capped.add(program)
                log.warning(
                    "other programs of its virtual IP have more UDP ports bound than %s reaches over loopback: "
                    "the lowest ports come first",
                    program.name,
                )
            started_at = time.thread_time()
            try:
                rules.set(wanted)
                # Its owner can fill the namespace with rules to slow us down.
                if time.thread_time() - started_at > _MAX_RULES_CPU_TIME:
                    raise TimeoutError(errno.ETIMEDOUT, "its rules take too long")
            except OSError as error:
                failed.append((program, error))
                continue
            if program in self._failing:
                self._failing.discard(program)
                log.info("UDP over loopback of %s reaches others again", program.name)
        return failed

    def _retry(self, program: RelayProgram, rules: Rules) -> None:
        del self._retry_timers[program]
        rules.clear()
        self._add(program, rules)
        self.on_stale(program, ())

    def _expire_announcements(self) -> None:
        """Drop announced binds that were never confirmed, so that their ports stop leading to the wrong program."""
        now, expired = self._timers.now(), {}
        for program, announced in self._announced.items():
            if ports := {port for port, times in announced.items() if times[-1] + _ANNOUNCEMENT_TIMEOUT <= now}:
                expired[program] = ports
                for port in ports:
                    del announced[port]
        self._announced = {program: announced for program, announced in self._announced.items() if announced}
        if latest := [times[-1] for announced in self._announced.values() for times in announced.values()]:
            self._announcement_timer.start_at(min(latest) + _ANNOUNCEMENT_TIMEOUT)
        for program, ports in expired.items():
            self.on_stale(program, ports)

    # ---- Conversations ----

    def is_own(self, program: RelayProgram, vip: bytes) -> bool:
        """Return whether this is the program's own virtual IP, and its rules are managed here."""
        return program in self._rules and program.identity is not None and program.identity.vip == vip

    def receivers(
        self, program: RelayProgram, address: bytes, source_port: int, port: int, others: Sequence[RelayProgram]
    ) -> tuple[list[Service], int]:
        """Return the receivers of a datagram for one of the sender's own addresses, and the port that they bound.

        `address` is in the table's 16-byte form. The sender itself comes first, because rules can briefly divert too
        much after a bind(2). Next come the programs that have the port bound, then the client that has it as its alias
        port, and then any of `others`, the programs of the virtual IP. The kernel confirms each candidate.
        """
        assert program.identity is not None
        vip, source = program.identity.vip, packets.packed(address)

        def receives(other: RelayProgram) -> bool:
            is_shared = program.shares_address(other, address)
            return is_shared and other.has_socket_for(source, source_port, other.local_address(address), port)

        if receives(program):
            return [program.service_row(port, address)], port
        endpoint = LocalEndpoint(address, port)
        candidates = [
            other
            for other, endpoints in self._endpoints[vip].items()
            if endpoint in endpoints and program.shares_address(other, address)
        ]
        client = self._aliases[vip].client(port) if vip in self._aliases else None
        if not candidates and client is not None:
            owner, port = client
            candidates = [owner]
        candidates = [other for other in candidates or others if other is not program]
        return [other.service_row(port, address) for other in candidates[:MAX_CANDIDATES] if receives(other)], port

    def visible_port(
        self, program: RelayProgram, port: int, server: RelayProgram, source: bytes, is_taken: Callable[[int], bool]
    ) -> int:
        """Return the source port that `server` sees: `port` if it is free and diverted, or else an alias port."""
        assert program.identity is not None
        vip = program.identity.vip
        rules = self._rules.get(server)
        is_diverted = rules is not None and RoutingRule(source, port, port) in rules.current
        if is_diverted and port not in ALIAS_PORTS and not is_taken(port):
            return port
        bound = {endpoint.port for endpoints in self._endpoints[vip].values() for endpoint in endpoints}
        return self._aliases[vip].port(program, port, {each for each in bound if each in ALIAS_PORTS})


def _engine_addresses(program: RelayProgram) -> list[bytes]:
    return [packets.table_form(address) for address in program.engine_addresses]
