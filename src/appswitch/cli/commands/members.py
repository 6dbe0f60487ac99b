"""`appswitch members`: lists the hosts of the cluster, or removes one."""

from appswitch.cli.ask import ask, ask_own
from appswitch.cli.commands import trust
from appswitch.cli.key_replacement import replace_keys
from appswitch.cli.main import print_result, print_status, print_stderr, warn
from appswitch.cli.output.formatting import Row, age_since, printable, report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListMembers, ManageTrust
from appswitch.model.cluster import host_release
from appswitch.util import release

_HEADER = ("NAME", "ADDRESS", "STATE", "SINCE", "SERVICES", "PROGRAMS", "VERSION", "KIND", "TAGS", "POLICY", "GATEWAY")
_DROPPABLE = "KIND PROGRAMS TAGS SINCE SERVICES VERSION"


def _remove(values: Values, args: list[str]) -> int:
    """Remove each named host, even if another one fails. The cluster's key is replaced once, at the end."""
    keep_token = values.flag("--keep-token")
    expelled: list[str] = []
    unconfirmed: dict[str, str] = {}
    errors: list[SwitchError] = []
    for name in dict.fromkeys(args):
        try:
            result = _remove_one(values, name)
        except SwitchError as error:
            errors.append(error)
            continue
        if not result.get("forgotten"):
            expelled.append(result["name"])
            unconfirmed = result["unconfirmed"]  # a host that confirms one removal has all earlier ones too
    for text in dict.fromkeys(map(str, errors)):
        print_stderr(text, 1)
    if expelled:
        replace_keys(values, f"appswitch members remove {' '.join(expelled)}{' --keep-token' * keep_token}")
    exit_code = trust.report_unconfirmed(unconfirmed, f"may still talk to {'them' if len(expelled) > 1 else 'it'}")
    return 1 if errors else exit_code


def _remove_one(values: Values, name: str) -> Row:
    force = values.flag("--force")
    keep_token = values.flag("--keep-token")
    request = ManageTrust(action="remove", name=name, force=force, keep_token=keep_token, may_forget=True)
    result: Row = ask_own(values, request)
    if result.get("forgotten"):
        print_status(printable(f"Removed {result['name']}. It still has the cluster's key, and can rejoin by itself."))
        return result
    revoked = " The token that it joined with is revoked." if result["revoked"] else ""
    print_status(printable(f"Removed {result['name']}.{revoked}"))
    if result.get("admin"):
        warn("it was an admin, and its key still controls the cluster: run `appswitch trust rotate`")
    return result


def _list(values: Values, _: list[str]) -> int:
    members = ask(values, ListMembers())
    if not members and values.one("--output") != "json":
        return print_result("This switch is not in a cluster.")
    rows = [
        (
            row["name"],
            (row.get("tunnel") or {}).get("endpoint") or row["address"],
            row["state"] + ",drained" * row["drained"] + ",incompatible" * bool(row.get("incompatible")),
            age_since(row["since"]),
            row["services"],
            row["programs"],
            row["version"],
            row["kind"],
            [f"{key}={value}" for key, value in row["tags"].items()],
            _policy_cell(row),
            row.get("gateway"),
        )
        for row in members
    ]
    refused = {row["name"]: row["release"] or release.TOO_OLD for row in members if row.get("incompatible")}
    for text in host_release.refusals(refused):
        warn(printable(text))
    if not any(row.get("tunnel") for row in members):
        return report(values, members, _HEADER, rows, _DROPPABLE)
    with_tunnel = [(*cells, _tunnel_cell(row)) for cells, row in zip(rows, members, strict=True)]
    return report(values, members, (*_HEADER, "TUNNEL"), with_tunnel, _DROPPABLE)


def _tunnel_cell(row: Row) -> str | None:
    tunnel = row["tunnel"]
    return f"{tunnel['state']}{',admin' if tunnel['admin'] else ''}" if tunnel else None


def _policy_cell(row: Row) -> str | None:
    return f"{row['policy'] or '-'} (error: see status)" if row.get("policy_error") else row.get("policy")


_LIST = Subcommand(
    "list",
    "",
    "list the hosts and their states",
    _list,
    "List the cluster's hosts as this one sees them: alive, suspect (not answering), failed or left.",
    (OUTPUT,),
    examples=("", "-o json"),
    details="""
While this host's router does not work, this host is failed and the others are unknown.

JSON: [{name, address, port (the gossip port), state, since (ISO 8601: the last change of state), services, programs
(counts), own (true for this host), version (of AppSwitch), release (its number, or null), incompatible (that release
is too old or too new, so this host refuses its traffic), kind (switch or serf), tags (Serf's, by name), policy (the
ID in force there, or null), policy_error: {id, text} or null, policy_cut (the result of `policy apply --cut`): {id,
ended, unjudged} or null, drained (by `drain --host`), standby (its switch is down, but programs wait for the next),
groups_only (always false), gateway: [ingress, egress], tunnel: {state: up | down | unknown, fault:
udp-port | tcp-port | firewall | mtu | route | remote-route | wireguard | remote-wireguard | host | null, mtu, address,
endpoint, port, probe_port, admin} or null}].
The list is empty outside a cluster. In a secure cluster, address is the one in the tunnel. Members of kind serf belong
only to the Serf cluster of `up --serf`; their services and programs are null.""",
)
_REMOVE = Subcommand(
    "remove",
    "NAME...",
    "expel hosts, or forget ones that are gone",
    _remove,
    "Expel hosts from a secure cluster, or make an unencrypted cluster forget hosts that are gone.",
    (
        Option("--force", help="remove the host even if it is an admin"),
        Option("--keep-token", help="do not revoke the token that the host joined with"),
    ),
    examples=("web-3 web-4", "web-3 --keep-token"),
    details="""
In a secure cluster, run this on an admin host. It revokes the token that the host joined with, and replaces the
cluster's key. After removing an admin, run `appswitch trust rotate`.

In an unencrypted cluster, run this on any member that lists the host as failed or missing. The members then stop
looking for it. It keeps the cluster's key, so it rejoins if it is started again.

Exit code 1: a host could not be removed; this does not keep the others from being removed.
Exit code 3: done, but the hosts that it names have not confirmed.""",
)
COMMAND = ParentCommand(
    "members",
    "List the cluster's hosts, or remove one.",
    (_LIST, _REMOVE),
    (RUN_DIR,),
    default="list",
)
