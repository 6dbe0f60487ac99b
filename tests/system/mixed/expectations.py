"""Derives from the model which probes to make, and what their outcomes must be. It does no I/O."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from system.mixed.model import (
    GATEWAYS,
    HOSTS,
    PUBLISHED_PORTS,
    SITES,
    VISITOR,
    Connection,
    Model,
    Probe,
    Program,
    State,
    Verdict,
)

PROTOCOLS = ("tcp", "udp")


@dataclass
class Expectation:
    #: An answer from any other server is a violation at once.
    permitted: set[str] = field(default_factory=set)
    #: Once the hosts have settled, only these servers answer.
    eligible: set[str] = field(default_factory=set)
    must_answer: bool = False


def probes(model: Model) -> list[Probe]:
    """Return all probes, except those that start on a host which may have an outdated policy."""
    found = dict.fromkeys([*_by_name(model), *_at_published_ports(model), *_lookups(model)])
    return [probe for probe in found if not model.is_outdated(_origin(model, probe))]


def _by_name(model: Model) -> Iterator[Probe]:
    for client in model.programs.values():
        for protocol in PROTOCOLS:
            for site in SITES:
                yield Probe(client.id, protocol, site)
            for server in model.programs.values():
                by_localhost = bool(client.part and server.part)
                yield Probe(client.id, protocol, server.name, server.port, by_localhost=by_localhost)


def _at_published_ports(model: Model) -> Iterator[Probe]:
    behind_gateway = [program.id for program in model.programs.values() if program.egress == "gateway"]
    for server in model.programs.values():
        for client in [VISITOR] if model.outage else [VISITOR, *behind_gateway]:
            if server.published_at == "host":
                yield Probe(client, "tcp", server.name, PUBLISHED_PORTS[server.name, "host"], server.host)
            elif server.published_at == "gateways":
                port = PUBLISHED_PORTS[server.name, "gateways"]
                for gateway in GATEWAYS:
                    yield from (Probe(client, protocol, server.name, port, gateway) for protocol in PROTOCOLS)


def _lookups(model: Model) -> Iterator[Probe]:
    for host in filter(model.is_serving, HOSTS):
        for client in model.programs_on(host)[-1:]:
            yield from (Probe(client.id, "dns", server.name) for server in model.programs.values())


def _origin(model: Model, probe: Probe) -> str:
    """Return the host that chooses the server."""
    return probe.entrance or model.programs[probe.client].host


def instance_count(model: Model, probe: Probe) -> int:
    """Return how many addresses `instances.NAME` has."""
    servers = [server for server in model.select(probe.name) if _is_present(model, probe, server)]
    return sum(model.state_of(server) in ("up", "unhealthy") for server in servers)


def is_claimed(model: Model, probe: Probe) -> bool:
    """Return whether the client's host knows of a program that validly has the name."""
    known = (server for server in model.select(probe.name) if model.in_contact(_origin(model, probe), server.host))
    return any(model.state_of(server) != "denied" for server in known)


def exit_hosts(model: Model, client: Program) -> set[str]:
    """Return the hosts from which a program's new connections to the outside may leave."""
    hosts = set(GATEWAYS) - model.drained_hosts if client.egress == "gateway" else {client.host}
    return {host for host in hosts if model.in_contact(client.host, host)}


def fault_verdict(model: Model, probe: Probe) -> Verdict:
    client = model.programs.get(probe.client)
    if client is None or probe.entrance or probe.name not in model.faults[client.host]:
        return True
    return None if client.name == probe.name else False  # some traffic to a program's own ports is exempt


def of_probe(model: Model, probe: Probe) -> Expectation:
    """Return what a new connection or conversation must meet."""
    if probe.name in SITES:
        return _leaving(model, probe, probe.name, Expectation({probe.name}, {probe.name}, must_answer=True))
    if probe.entrance and probe.client != VISITOR:
        return _leaving(model, probe, probe.entrance, _of_service(model, probe._replace(client=VISITOR)))
    return _of_service(model, probe)


def of_udp_socket(model: Model, connection: Connection) -> Expectation:
    """An old socket works whenever a new one does, and may stay with its server until it is cut."""
    expectation = of_probe(model, connection.probe)
    if connection.state is not State.CUT:
        expectation.permitted.add(connection.server)
    if connection.state is State.OPEN:
        expectation.eligible.add(connection.server)
    return expectation


def _leaving(model: Model, probe: Probe, destination: str, beyond: Expectation) -> Expectation:
    """Restrict an expectation by all that a program must pass on its way to the outside."""
    client = model.programs[probe.client]
    verdict = _all(
        client.egress != "deny",
        client.allow_list is None or destination in client.allow_list,
        model.policy.verdict(client, destination, probe.protocol),
        fault_verdict(model, probe),
    )
    if verdict is False:
        return Expectation()
    if not exit_hosts(model, client):
        return Expectation(beyond.permitted)
    return Expectation(beyond.permitted, beyond.eligible, beyond.must_answer and verdict is True)


def _of_service(model: Model, probe: Probe) -> Expectation:
    client = model.party(probe.client)
    is_own_name = isinstance(client, Program) and client.name == probe.name
    expectation = Expectation()
    reachable = []
    for server in model.select(probe.name):
        verdict = _all(model.policy.verdict(client, server, probe.protocol), fault_verdict(model, probe))
        if verdict is False or not _serves(server, probe):
            continue
        expectation.permitted.add(server.id)
        if server.id == probe.client:  # a datagram to its own port needs no switch
            expectation.eligible.add(server.id)
        if _is_present(model, probe, server) and (is_own_name or model.state_of(server) in ("up", "unhealthy")):
            expectation.eligible.add(server.id)
            if verdict:
                reachable.append(server)
    expectation.must_answer = bool(reachable)
    if not is_own_name and any(server.is_healthy for server in reachable):
        expectation.eligible -= {server.id for server in reachable if not server.is_healthy}
    return expectation


def _serves(server: Program, probe: Probe) -> bool:
    if not probe.entrance:
        return server.port == probe.port
    has_port = PUBLISHED_PORTS.get((server.name, server.published_at)) == probe.port
    return has_port and (server.published_at == "gateways" or server.host == probe.entrance)


def _is_present(model: Model, probe: Probe, server: Program) -> bool:
    return server.is_listening and model.in_contact(_origin(model, probe), server.host)


def _all(*verdicts: Verdict) -> Verdict:
    if False in verdicts:
        return False
    return None if None in verdicts else True
