"""Says where a new fault cannot hold, or is unlikely to match anything, given the programs that run now."""

from collections.abc import Iterator, Sequence

from appswitch.model import faults
from appswitch.model.faults import InjectedFault
from appswitch.model.service import UDP
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.table.outside import hosts_file
from appswitch.table.store import Table
from appswitch.util.text.similar import similar_names

_MAX_LISTED = 5


def warnings(view: View, table: Table, fault: InjectedFault) -> list[str]:
    clients = [entry for entry in view.entries if fault.is_from(entry.number, entry.identity)]
    found = [*_about_clients(view, fault, clients), *_about_target(view, table, fault, clients)]
    if fault.effect == faults.DNS_FAIL:
        found += _about_lookups(fault, clients)
    elif fault.effect is not None:
        found += _about_older_faults(table, fault)
        found += _about_paths(table, fault, clients)
    return found


def _about_clients(view: View, fault: InjectedFault, clients: Sequence[ProgramEntry]) -> Iterator[str]:
    if fault.client is not None and not clients:
        yield f"no program {fault.client} runs on this host, so the fault applies only to one that starts here later"
    elif view.cluster is not None and not (fault.client or "").isdecimal():
        yield "clients on other hosts are not affected: add the fault there too"
    if fault.effect == faults.DNS_FAIL:
        return
    servers = [entry for entry in view.entries if fault.to.has_name(_names(entry))]
    if fault.client is None and any(entry.options.expose or entry.options.publish for entry in servers):
        yield f"connections to {fault.to.host} through a published port or a gateway are not affected"
    if any(entry.options.open for entry in servers):
        yield f"connections to the links of {fault.to.host}, such as NAME.localhost, are not affected"


def _about_target(view: View, table: Table, fault: InjectedFault, clients: Sequence[ProgramEntry]) -> Iterator[str]:
    """Warn of a name that looks like a program's, but is not one."""
    to = fault.to
    if to.is_network or to.is_local or ("." in to.host and "/" not in to.host) or table.vip_of(to.host) is not None:
        return
    known = {name for row in table.all_services() for name in faults.names_of(row.name, row.tags)}
    known.update(*map(_names, view.entries), *(entry.options.link for entry in clients))
    if to.host not in known and not hosts_file.addresses_of(to.host):
        similar = [name for name in sorted(known) if name.endswith(f"/{to.host}")] or similar_names(to.host, known)
        hint = f"; did you mean {similar[0]}?" if similar else ""
        yield f"no program has the name {to.host} now, so the fault applies only if one gets it later{hint}"


def _about_lookups(fault: InjectedFault, clients: Sequence[ProgramEntry]) -> Iterator[str]:
    name = fault.to.host
    is_in_hosts_file = bool(hosts_file.addresses_of(name))
    listing = [
        entry
        for entry in clients
        if entry.container is not None and fault.to.has_name([each for each, _ in entry.container.extra_hosts])
    ]
    if is_in_hosts_file or listing:
        whose = "/etc/hosts" if is_in_hosts_file else f"the /etc/hosts of {_labels(listing)}"
        yield f"{name} is in {whose}, so it resolves without DNS: use --refuse"


def _about_paths(table: Table, fault: InjectedFault, clients: Sequence[ProgramEntry]) -> Iterator[str]:
    if hooked := [entry for entry in clients if entry.options.generator == "kernel"]:
        result = "the connection is then reset" if fault.effect == faults.REFUSE else "its data waits instead"
        yield f"with the kernel generator ({_labels(hooked)}), connect() succeeds at once, and {result}"
    if fault.effect in faults.UDP_EFFECTS and fault.to.is_local:
        bound = {row.program for row in table.services(proto=UDP) if fault.to.has_port(row.port)}
        if own := [entry for entry in clients if entry.number in bound]:
            yield f"datagrams that a program sends to its own UDP port are not affected ({_labels(own)})"


def _about_older_faults(table: Table, fault: InjectedFault) -> Iterator[str]:
    for older in table.faults.in_force():
        if older.shadows(fault):
            yield (
                f"fault {older.id} is older and takes the same connections, so this one affects them only after "
                f"that has ended: `appswitch fault clear {older.id}` ends it"
            )


def _names(entry: ProgramEntry) -> set[str]:
    return faults.names_of(entry.identity.name, entry.identity.tags)


def _labels(entries: Sequence[ProgramEntry]) -> str:
    labels = sorted({entry.identity.label for entry in entries})
    return ", ".join(labels[:_MAX_LISTED]) + ", …" * (len(labels) > _MAX_LISTED)
