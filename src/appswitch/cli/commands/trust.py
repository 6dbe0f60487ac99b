"""`appswitch trust`: converts a running cluster to a secure one, and copies or replaces its certificate authority.

In a secure cluster each host has a certificate, and traffic between hosts uses a WireGuard tunnel. The conversion has
three stages: hosts enroll (`init`), move their traffic into the tunnel, and then reject all other traffic (`enforce`).
"""

import os
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from appswitch.cli.ask import ask, ask_own
from appswitch.cli.key_replacement import SETTLE_TIME, replace_keys
from appswitch.cli.main import print_result, print_status, warn
from appswitch.cli.output.formatting import Row, printable, report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetStatus, GetTrustStatus, ListMembers, ManageTrust
from appswitch.linux.isolation import untrusted
from appswitch.util.text import saved_text
from appswitch.util.text.names import format_each, group_names

_FORCE = Option("--force", help="do it even if some hosts are not ready, and so may be cut off")
#: The numbers of the last two stages.
_ENCRYPTING, _ENFORCED = 1, 2
_EXIT_UNCONFIRMED = 3
#: Seconds to wait for the hosts to complete a step.
_STEP_TIMEOUT = 15.0
_RETRY_INTERVAL = 1.0
#: Seconds during which `enforce` starts further tests of a tunnel that is down.
_RECHECK_TIME = 3.0
_MAX_FILE_SIZE = 16 << 10
_STAGE_MESSAGES = {
    "off": "This host is not in a secure cluster.",
    "enrolling": "Hosts are getting their certificates; traffic is not encrypted yet. Next: `appswitch trust enforce`.",
    "encrypting": "The conversion is not complete: repeat `appswitch trust enforce` on the admin host.",
    "enforced": "The cluster is secure.",
}


def _status(values: Values, _: list[str]) -> int:
    return _show_trust(values, ask(values, GetTrustStatus()))


def _init(values: Values, _: list[str]) -> int:
    ask_own(values, ManageTrust(action="init"))
    _wait_until(lambda: all(map(_has_enrolled_or_failed, ask(values, GetTrustStatus())["hosts"])))
    status = ask(values, GetTrustStatus())
    waiting = any(host["state"] == "waiting" for host in status["hosts"])
    return _show_trust(values, status) or (_EXIT_UNCONFIRMED if waiting else 0)


def _has_enrolled_or_failed(host: Row) -> bool:
    return bool(host["state"] == "removed" or host["tunnel"] == "up" or host["problems"])


def _show_trust(values: Values, status: Row) -> int:
    if values.one("--output") == "json":
        return report(values, status, (), [])
    for host in status["hosts"] or [{"name": "this host", "problems": status["problems"]}]:
        for problem in host["problems"]:
            warn(printable(f"{host['name']}: {problem}"))
    if status["stage"] == "off":
        return print_result(_STAGE_MESSAGES["off"])
    print_result(f"{_STAGE_MESSAGES[status['stage']]}\nAuthority: {status['authority']}")
    if status["stage"] == "enforced" and (count := status["clear_connections"]):
        print_result(
            f"Connections of this host that are older than the tunnel, and stay unencrypted until they close: {count}"
        )
    rows = [
        (host["name"], host["state"] + (",admin" if host["admin"] else ""), host["tunnel"], host["fingerprint"])
        for host in status["hosts"]
    ]
    return report(values, status, ("HOST", "STATE", "TUNNEL", "FINGERPRINT"), rows)


def _check_readiness(values: Values) -> Row:
    """Test all hosts and tunnels. Just after `init`, a host may not know another yet.

    So a tunnel that is down is tested again, after all hosts have received the admin's list of members.
    """
    readiness: Row = ask_own(values, ManageTrust(action="check"))
    deadline = time.monotonic() + _RECHECK_TIME
    while time.monotonic() < deadline and any(obstacle.endswith("is down") for obstacle in readiness["obstacles"]):
        ask_own(values, ManageTrust(action="spread"))
        time.sleep(_RETRY_INTERVAL)
        readiness = ask_own(values, ManageTrust(action="check"))
    return readiness


def _enforce(values: Values, _: list[str]) -> int:
    """Move all hosts' traffic into the tunnel, make them reject other traffic, and replace the cluster's keys."""
    force, readiness = values.flag("--force"), _check_readiness(values)
    if readiness["stage"] != "enforced":
        if readiness["obstacles"] and not force:
            raise SwitchError(
                printable(f"nothing was changed, because {'; '.join(readiness['obstacles'])}: ")
                + "see `appswitch doctor`; start those hosts, open their ports, or add --force"
            )
        members = [row for row in ask(values, ListMembers()) if row["kind"] == "switch"]
        live = {row["name"] for row in members if row["state"] == "alive" and row["tunnel"]}
        for row in (row for row in members if not row["tunnel"]):
            warn(printable(f"{row['name']} has no certificate: to return, it needs `appswitch leave` and a new token"))
        ask_own(values, ManageTrust(action="advance", stage=_ENCRYPTING))
        if not _wait_until(lambda: ask_own(values, ManageTrust(action="check"))["moved"]) and not force:
            raise SwitchError("some hosts have not moved their services into the tunnel yet: repeat this command")
        time.sleep(SETTLE_TIME)
        ask_own(values, ManageTrust(action="advance", stage=_ENFORCED))
        _wait_until(lambda: live <= _hosts_in_tunnel(values))
    unconfirmed = ask_own(values, ManageTrust(action="spread"))  # sends the new stage to all hosts
    replace_keys(values, "appswitch trust enforce")
    return _show_trust(values, ask(values, GetTrustStatus())) or report_unconfirmed(unconfirmed, "is cut off")


def _rotate(values: Values, _: list[str]) -> int:
    """Replace the authority and then the cluster's keys, or finish doing so."""
    before, deadline = ask(values, GetTrustStatus()), time.monotonic() + _STEP_TIMEOUT
    # A host that has just failed is an obstacle until gossip notices.
    while obstacle := ask_own(values, ManageTrust(action="rotate", force=values.flag("--force"))):
        if time.monotonic() > deadline:
            raise SwitchError(printable(f"nothing was changed, because {obstacle}"))
        time.sleep(_RETRY_INTERVAL)
    try:
        result = ask_own(values, ManageTrust(action="announce"))
    except SwitchError as error:
        raise SwitchError(f"the rotation is not complete ({error}): repeat `appswitch trust rotate`") from None
    replace_keys(values, "appswitch trust rotate")
    ask_own(values, ManageTrust(action="finish"))
    code = _show_trust(values, ask(values, GetTrustStatus()))
    warn("earlier tokens and exports are invalid now: create new tokens, and run `appswitch trust export FILE`")
    own_name = ask(values, GetStatus())["cluster"]["name"]
    for host in before["hosts"]:
        if host["admin"] and host["state"] == "enrolled" and host["name"] not in (own_name, *result["away"]):
            warn(printable(f"{host['name']} is no longer an admin: to make it one, import the new export there"))
    for name in result["away"]:
        warn(printable(f"{name} was away, and must join again: run `appswitch leave` there, and use a new token"))
    unconfirmed = report_unconfirmed(result["unconfirmed"], "still trusts the old authority")
    return code or unconfirmed or (_EXIT_UNCONFIRMED if result["away"] else 0)


def report_unconfirmed(hosts: Mapping[str, str], effect: str) -> int:
    """Warn of the hosts that have not confirmed a change, and return the exit code. `hosts` maps names to reasons."""
    for reason, names in group_names(hosts).items():
        subject = format_each(names)
        warn(printable(f"{subject} has not confirmed ({reason}), and {effect} until it reaches another member"))
    return _EXIT_UNCONFIRMED if hosts else 0


def _hosts_in_tunnel(values: Values) -> set[str]:
    """Return the names of the live hosts that already use their tunnel address."""
    rows = [row for row in ask(values, ListMembers()) if row["state"] == "alive" and row["tunnel"]]
    return {row["name"] for row in rows if row["address"] != row["tunnel"]["endpoint"]}


def _wait_until(is_done: Callable[[], object]) -> bool:
    """Poll until `is_done` returns a true value. Return False on a timeout."""
    deadline = time.monotonic() + _STEP_TIMEOUT
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


def _export(values: Values, args: list[str]) -> int:
    """Write the authority's certificate and private key to a new file of mode 0600, or to standard output."""
    [path] = args
    text = ask_own(values, ManageTrust(action="export"))
    if path == "-":
        return print_result(text.rstrip())
    try:
        with open(path, "x", encoding="ascii", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        if not isinstance(error, FileExistsError):
            with suppress(OSError):
                os.unlink(path)
        raise SwitchError(f"cannot create {path} ({error.strerror}): choose another path") from None
    return print_status(f"The authority is saved in {path}. Anyone who has that file controls the cluster.")


def _import(values: Values, args: list[str]) -> int:
    ask_own(values, ManageTrust(action="import", pem=_read_authority(args[0])))
    return print_status("This host is an admin now.")


def _read_authority(path: str) -> str:
    try:
        source = sys.stdin.fileno() if path == "-" else path
        with open(source, "rb", closefd=path != "-", opener=untrusted.open_file) as file:
            text = saved_text.decode(file.read(_MAX_FILE_SIZE))
    except OSError as error:
        raise SwitchError(f"cannot read {path} ({error.strerror}): check its path and permissions") from None
    except saved_text.NotText as error:
        raise SwitchError(f"cannot read {path} ({error}): save it as UTF-8") from None
    if "PRIVATE KEY-----" not in text:
        raise SwitchError(f"{path} has no private key: give a file that `appswitch trust export` has written")
    return text


_RESULT = "It prints what `appswitch trust status` does."
_STATUS = Subcommand(
    "status",
    "",
    "show the hosts' certificates and tunnels",
    _status,
    "Show whether the cluster is secure, and each host's certificate and tunnel.",
    (OUTPUT,),
    examples=("", "-o json"),
    details="""
JSON: {stage: off | enrolling | encrypting | enforced, authority (its fingerprint), clear_connections, problems,
hosts: [{name, state: enrolled | waiting | removed (or it has left) | away (during rotate), admin, tunnel, fingerprint,
problems}], absent (true if this host was removed for its absence)}.""",
)
_INIT = Subcommand(
    "init",
    "",
    "make this host the admin; all members get certificates",
    _init,
    "Make this host the admin of a running cluster, and give each member a certificate.",
    (OUTPUT,),
    details=f"""
Traffic is not encrypted until `appswitch trust enforce`. {_RESULT}

Exit code 3: done, but a host has not enrolled.""",
)
_ENFORCE = Subcommand(
    "enforce",
    "",
    "move all traffic into the tunnel, and accept nothing else",
    _enforce,
    "Move all traffic between hosts into the tunnel, and accept nothing else.",
    (_FORCE, OUTPUT),
    details=f"""
Open connections stay. It ends by replacing the cluster's keys with a new one. {_RESULT}

Exit code 3: done, but a host has not confirmed.""",
)
_ROTATE = Subcommand(
    "rotate",
    "",
    "replace the authority: old copies of its key lose their power",
    _rotate,
    "Replace the authority, so that old copies of its key lose their power.",
    (_FORCE, OUTPUT),
    details=f"""
All connections stay. Afterwards this host is the only admin, earlier tokens are invalid, and hosts that were away must
join again. Repeat it if it was interrupted. {_RESULT}

Exit code 3: done, but a host was away, or has not confirmed.""",
)
_EXPORT = Subcommand(
    "export",
    "FILE",
    "save the authority's certificate and key",
    _export,
    "Save the authority's certificate and key in a new file, or print them if FILE is `-`.",
    examples=("authority.pem",),
    details="Anyone who has that file controls the cluster.",
)
_IMPORT = Subcommand(
    "import",
    "FILE",
    "make this host an admin, too",
    _import,
    "Make this host an admin too, with a file from `appswitch trust export`. FILE may be `-` for standard input.",
    examples=("authority.pem",),
)
COMMAND = ParentCommand(
    "trust",
    "Show the hosts' certificates, make a running cluster secure, or copy or replace its authority.",
    (_STATUS, _INIT, _ENFORCE, _ROTATE, _EXPORT, _IMPORT),
    (RUN_DIR,),
    """
A new cluster is secure by default. To convert an unencrypted one, run init, compare the
fingerprints that `appswitch trust` shows on the hosts, and run enforce. Each step can be repeated if it was
interrupted.""",
    default="status",
)
