"""The subcommands of `appswitch policy`, which suggest, check, apply, show, test and roll back the access policy.

Without a policy the "group rule" decides, which is based on the programs' group tags. It counts as version 0. The
option --cut also closes the open connections that a new policy denies; "unjudged" are those that it could not decide.
"""

import json
import os
import pwd
import time
from base64 import b64encode

from appswitch.cli.ask import ask, connect_switch
from appswitch.cli.commands.policy.report import MAX_PAIRS, Inventory, format_pair
from appswitch.cli.main import print_result, print_status, print_stderr, warn
from appswitch.cli.output.formatting import Row, local_time, report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, UsageError, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.cli.settings.file import decode
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetStatus, ListMembers, ManagePolicy
from appswitch.linux.isolation import untrusted
from appswitch.model.options import dns_forward
from appswitch.model.policy.document import owner_review, reader, review
from appswitch.model.policy.document.reader import MAX_POLICY_SIZE, MAX_RULES, Invalid, Problem, UnknownKeys
from appswitch.model.policy.document.suggest import suggest
from appswitch.model.policy.rules import DENY
from appswitch.model.policy.verdict import Policy
from appswitch.model.policy.versions import MAX_PACKED_SIZE, compress, is_behind
from appswitch.util.text.diagnostics import one_line
lazy from appswitch.cli.commands.policy.allow_list import suggest_list
lazy from appswitch.cli.commands.policy.observed import observe

_NO_POLICY = "There is no policy: the group rule decides."
_MAX_LINES = 50  # of one list
_FEW_CHANGES = 10  # a longer list of changes gets an explanation
_EXIT_INCOMPLETE = 3
_ALLOW_UNKNOWN = "--allow-unknown-keys"
_ALLOW_LIST = "--allow-list"
_DEFAULT_SINCE, _MAX_SINCE = "1h", 1e9
_ROLLOUT_TIMEOUT, _POLL_INTERVAL = 20.0, 0.1


def _suggest(values: Values, args: list[str]) -> int:

    if args and not values.flag(_ALLOW_LIST):
        raise UsageError(f"write policy suggest, or policy suggest {_ALLOW_LIST} [PROGRAM]")
    if not values.flag("--since"):
        values.put("--since", _DEFAULT_SINCE)
    if values.flag(_ALLOW_LIST):
        return _suggest_allow_list(values, args[0] if args else None)
    flows, programs, gaps = observe(lambda message: ask(values, message), values.seconds("--since", 0, _MAX_SINCE))
    title = f"Suggested from the flows of the last {values.one('--since')}, and the open connections."
    text, warnings = suggest(flows, programs, title, gaps)
    too_large = len(text.encode()) > MAX_POLICY_SIZE or len(compress(text)) > MAX_PACKED_SIZE
    if too_large or text.count("\n[[rule]]\n") > MAX_RULES:
        warnings.append("this policy is too large to apply: merge its rules with patterns and networks")
    return _print_suggestion(values, {"text": text, "warnings": warnings})


def _suggest_allow_list(values: Values, program: str | None) -> int:

    result = suggest_list(lambda message: ask(values, message), program, values.seconds("--since", 0, _MAX_SINCE))
    return _print_suggestion(values, {"text": result.text(), **result._asdict()})


def _print_suggestion(values: Values, document: Row) -> int:
    code = print_result(json.dumps(document, indent=2) if _is_json(values) else document["text"].removesuffix("\n"))
    for warning in document["warnings"]:
        warn(warning)
    return code


def _check(values: Values, args: list[str]) -> int:
    text = _read_policy(args[0])
    if (connection := client.find(values.one("--run-dir"), os.environ, os.geteuid())) is not None:
        connection.close()
    result = _review(values, args[0], text, live=connection is not None)
    return _finish(values, result, 1 if result["errors"] else 0)


def _apply(values: Values, args: list[str]) -> int:
    text = _read_policy(args[0])
    if not text.strip():  # for example, the previous command in a pipe has failed
        raise SwitchError(f'{args[0]} is empty: to go back to the group rule, apply the line default = "group"')
    return _review_and_apply(values, args[0], text, os.path.basename(args[0]))


def _rollback(values: Values, args: list[str]) -> int:
    if not (versions := ask(values, ManagePolicy(action="history"))):
        raise SwitchError("no policy was applied yet, so there is nothing to roll back to")
    version = args[0] if args else str(versions[-1]["version"] - 1)
    text = 'default = "group"\n'
    if version != "0":
        text = ask(values, ManagePolicy(action="show", version=version))["text"]
    return _review_and_apply(values, f"policy {version}", text, f"rollback to {version}", stored=True)


def _show(values: Values, args: list[str]) -> int:
    result = ask(values, ManagePolicy(action="show", version=args[0] if args else None))
    if _is_json(values):
        return print_result(json.dumps(result, indent=2))
    text = result["text"].removesuffix("\n") if result else f"# {_NO_POLICY}"
    escaped = (char if char.isprintable() or char in "\n\t" else f"\\U{ord(char):08X}" for char in text)
    return print_result("".join(escaped))


def _history(values: Values, _: list[str]) -> int:
    versions = ask(values, ManagePolicy(action="history"))
    if not versions and not _is_json(values):
        return print_result(_NO_POLICY)
    rows = [
        (
            f"{row['version']}{' (in force)' * row['current']}{' (overruled)' * row.get('overruled', 0)}",
            row["id"],
            local_time(row["time"]),
            row["user"],
            row["host"],
            row["note"] + " --cut" * row["cut"],
        )
        for row in versions
    ]
    return report(values, versions, ("VERSION", "ID", "TIME", "USER", "HOST", "SOURCE"), rows, droppable="ID")


def _test(values: Values, args: list[str]) -> int:
    """Print the current policy's decision for a client and a service. Return 1 if it denies all such connections."""
    inventory = Inventory(ask(values, ManagePolicy(action="inventory")))
    _, policy = _current_policy(values, inventory)
    results = inventory.test(policy, *args)
    rows = [
        (format_pair(row), " → ".join(host or "-" for host in row["hosts"]), row["decision"], row["rule"])
        for row in results
    ]
    code = report(values, results, ("CONNECTION", "HOSTS", "DECISION", "RULE"), rows)
    return code or int(all(row["decision"] == "denied" for row in results))


def _read_policy(path: str) -> str:
    """Read a policy file (`-` is standard input). Raises SwitchError if it is unreadable or too large."""
    try:
        with open(0 if path == "-" else path, "rb", closefd=path != "-", opener=untrusted.open_file) as file:
            data = file.read(MAX_POLICY_SIZE + 1)
    except OSError as error:
        raise SwitchError(f"cannot read {path} ({error.strerror}): name a file with a policy") from None
    text = decode(path, data) if len(data) <= MAX_POLICY_SIZE else None
    if text is None or len(compress(text)) > MAX_PACKED_SIZE:
        raise SwitchError(
            f"{path} is too large: the limit is {MAX_POLICY_SIZE >> 20} MiB, {MAX_PACKED_SIZE >> 10} KiB compressed"
        )
    return text


def _is_user(name: str) -> bool:
    try:
        pwd.getpwnam(name)
    except KeyError, ValueError:
        return False
    return True


def _review(values: Values, source: str, text: str, *, live: bool, stored: bool = False) -> Row:
    """Validate a policy, run its tests, print the findings, and return them as the JSON document of `check`.

    `live` means that a switch is up, so the effect on running programs is included. `stored` means that the text is an
    earlier version from the switch. `source` names the text in messages.
    """
    result: Row = {"rules": 0, "tests": 0, "errors": [], "warnings": [], "changes": None, "replaces": None}
    result |= {"owners": 0, "losses": None, "keep_lookups": []}
    allow_unknown = values.flag(_ALLOW_UNKNOWN)
    try:
        document = reader.read_stored(text) if stored else reader.read(text, allow_unknown_keys=allow_unknown)
    except UnknownKeys as unknown:
        result["errors"] = _report_problems(source, unknown.problems)
        print_stderr(f"correct the keys, or pass {_ALLOW_UNKNOWN} if they are meant for a newer version")
        return result
    except Invalid as invalid:
        return result | {"errors": _report_problems(source, [invalid.problem])}
    errors = list(review.failed_tests(document))
    warnings = [*document.warnings, *review.shadowed_rules(document), *owner_review.unowned_selectors(document)]
    if live and not errors:
        inventory = Inventory(ask(values, ManagePolicy(action="inventory")))
        result["replaces"], old = _current_policy(values, inventory)
        if old is not None and old.default == DENY and not document.default_line:
            warnings.append(Problem(1, 1, 'it has no default, so the group rule replaces default = "deny"'))
        warnings += review.unmatched_selectors(document, inventory.programs)
        warnings += owner_review.unknown_grantees(document, inventory.hosts, _is_user)
        new = inventory.policy(document, source)
        result["changes"], compared_all = inventory.changes(old, new)
        result["losses"] = inventory.losses(new)
        if not compared_all:
            warn(f"only the first {MAX_PAIRS} pairs of a program and a service were compared")
        if inventory.unanswered:
            warn(f"of these hosts, only programs that listen were compared: {', '.join(inventory.unanswered)}")
    result |= {"rules": len(document.rules), "tests": len(document.tests), "owners": len(document.owners)}
    keeping = review.rules_that_keep_lookups(document)
    if keeping and not (live and ask(values, GetStatus()).get("dns_forward") == dns_forward.ALLOWED):
        result["keep_lookups"] = keeping
    result["warnings"] = _report_problems(source, warnings, prefix="warning: ")
    result["errors"] = _report_problems(source, errors)
    if not errors:
        _print_review(values, source, result, live=live)
    return result


def _print_review(values: Values, source: str, result: Row, *, live: bool) -> None:
    """Print the size of a valid policy, and what it would change."""
    owners = f"{_plural(result['owners'], 'owner')}, " if result["owners"] else ""
    rules, tests = _plural(result["rules"], "rule"), _plural(result["tests"], "test")
    _print_unless_json(values, f"{source}: {rules}, {owners}{tests} passed.")
    if numbers := result["keep_lookups"]:
        where = f"line {numbers[0]}" + (f" and {len(numbers) - 1} more" if len(numbers) > 1 else "")
        _print_unless_json(
            values,
            f"Programs that a rule lets reach the outside ({where}) keep their lookups of all outside names. "
            "`up --dns-forward allowed` limits those to the rules' domains.",
        )
    losses = [f"{row['program'] or 'A gateway'} loses its claim: {row['reason']}" for row in result["losses"] or ()]
    changes = [f"{format_pair(row)}: {row['before']} → {row['after']}" for row in result["changes"] or ()]
    no_changes = "It changes nothing for the programs that run now." if live else "No switch is up to compare it with."
    lines = [*_truncate(losses), *_truncate(changes)] or [no_changes]
    if len(changes) > _FEW_CHANGES:
        lines.append("These are possible connections of running programs; `appswitch flows` shows which were made.")
    for line in lines:
        _print_unless_json(values, line)


def _report_problems(source: str, problems: list[Problem], prefix: str = "") -> list[Row]:
    """Print problems to standard error with their positions, and return them as JSON rows."""
    for line in _truncate([f"{source}:{line}:{column}: {text}" for line, column, text in sorted(problems)]):
        print_stderr(prefix + line)
    return [problem._asdict() for problem in sorted(problems)]


def _review_and_apply(values: Values, source: str, text: str, note: str, *, stored: bool = False) -> int:
    """Review a policy, apply it if it has no errors, and wait for the other hosts. Return the exit code."""
    outcome = _review(values, source, text, live=True, stored=stored)
    if outcome["errors"]:
        return _finish(values, outcome, 0) or print_stderr("nothing was applied", 1)
    request = ManagePolicy(action="apply", after=outcome["replaces"], cut=values.flag("--cut"), note=note)
    request.text, request.allow_unknown_keys = b64encode(compress(text)).decode(), values.flag(_ALLOW_UNKNOWN)
    request.force = stored or values.flag("--force")
    with connect_switch(values) as connection:
        result = connection.request(request)["result"]
    outcome |= result
    cut = f"; {_plural(outcome['cut'], 'TCP connection')} cut here" if values.flag("--cut") else ""
    _print_unless_json(values, f"Policy {outcome['version']} is in force on this host{cut}.")
    outcome |= _roll_out(values, outcome["id"], outcome["unjudged"])
    is_complete = outcome["synced"] and not outcome["missing"] and not outcome["unjudged"]
    return _finish(values, outcome, 0 if is_complete else _EXIT_INCOMPLETE)


def _roll_out(values: Values, id_: str, unjudged: list[Row]) -> Row:
    """Wait for the other hosts, and report what each has done. `unjudged` are this host's undecided connections."""
    status = ask(values, GetStatus())
    synced, is_secure = status["policy"]["synced"], (status["cluster"] or {}).get("secure")
    members = _wait_for_members(values, id_)
    if is_secure:  # a removed host has no tunnel, and does not return
        members = [row for row in members if row["state"] != "left" or row["tunnel"]]
    others, missing = [row for row in members if row["state"] != "left"], []
    for row in others:
        if reason := _why_missing(row, id_):
            missing.append(row["name"])
            warn(f"host {row['name']} {reason}")
        if (cut := row.get("policy_cut")) and cut["id"] == id_:
            unjudged = unjudged + [{"host": row["name"], "text": line} for line in cut["unjudged"]]
            if cut["ended"]:
                _print_unless_json(values, f"{_plural(cut['ended'], 'TCP connection')} cut on host {row['name']}.")
        elif values.flag("--cut") and not reason:
            warn(f"host {row['name']} does not report what --cut did there: see `appswitch logs` on it")
    if values.flag("--cut"):
        text = "its switch is down: the connections of its programs are cut when it is up again"
        unjudged = [{"host": row["name"], "text": text} for row in members if row.get("standby")] + unjudged
    for line in _truncate([f"--cut on host {row['host']}: {row['text']}" for row in unjudged]):
        warn(line)
    if not synced:
        warn("this host has not synced with another member since it started: the cluster may have a newer policy")
    if others:
        _print_unless_json(values, f"Hosts that have it: {1 + len(others) - len(missing)} of {1 + len(others)}.")
    if left := [row["name"] for row in members if row["state"] == "left"]:
        _print_unless_json(values, f"Hosts that are down or have left, and get it if they return: {', '.join(left)}.")
    return {"missing": missing, "unjudged": unjudged, "synced": synced}


def _wait_for_members(values: Values, id_: str) -> list[Row]:
    """Return the other hosts when each reachable one has acknowledged version `id_` or failed, or on a timeout."""
    deadline = time.monotonic() + _ROLLOUT_TIMEOUT
    while True:
        others = [row for row in ask(values, ListMembers()) if row["kind"] == "switch" and not row["own"]]
        if not any(_is_pending(row, id_) for row in others) or time.monotonic() > deadline:
            return others
        time.sleep(_POLL_INTERVAL)


def _is_pending(member: Row, id_: str) -> bool:
    can_answer = member["state"] == "alive" and not member.get("incompatible")
    return can_answer and is_behind(member["policy"], id_) and not _policy_error(member, id_)


def _policy_error(member: Row, id_: str) -> str | None:
    error = member.get("policy_error")
    return error["text"] if error and error["id"] == id_ else None


def _why_missing(member: Row, id_: str) -> str | None:
    """Return why a host lacks the version, as text to follow "host NAME", or None if it enforces and has saved it."""
    if member.get("incompatible"):
        return "runs an incompatible release, and may not enforce it: see `appswitch members`"
    if error := _policy_error(member, id_):
        return error
    if is_behind(member["policy"], id_):
        return f"({member['state']}) does not have it yet: it catches up when it is reachable"
    if member["policy"] != id_:
        return f"has the newer policy {member['policy']}, which wins: see `appswitch policy history`"
    return None


def _current_policy(values: Values, inventory: Inventory) -> tuple[str | None, Policy | None]:
    """Return the ID and the compiled form of the policy in force, or two Nones if there is none."""
    if not (current := ask(values, ManagePolicy(action="show", version=None))):
        return None, None
    return current["id"], inventory.policy(reader.read_stored(current["text"]), f"policy {current['version']}")


def _finish(values: Values, document: Row, exit_code: int) -> int:
    """Print `document` if the output is JSON. Return `exit_code`, or 1 if printing fails."""
    if _is_json(values):
        return print_result(json.dumps(document, indent=2)) or exit_code
    return exit_code


def _is_json(values: Values) -> bool:
    return values.one("--output") == "json"


def _print_unless_json(values: Values, line: str) -> None:
    if not _is_json(values):
        print_status(one_line(line))


def _truncate(lines: list[str]) -> list[str]:
    if len(lines) <= _MAX_LINES:
        return lines
    return [*lines[:_MAX_LINES], f"and {len(lines) - _MAX_LINES} more: -o json lists all"]


def _plural(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


_CUT = Option("--cut", help="also close the open connections that it denies")
_UNKNOWN_KEYS = Option(_ALLOW_UNKNOWN, help="warn of unknown keys instead of refusing them")
_APPLY_DETAILS = """Only root and the switch's user can do this.

Exit code 1: the document is rejected. Exit code 3: it is applied, but a host has not saved it, or --cut could not
judge a connection.

JSON: that of `appswitch policy check`, and {version, id, cut, missing: [host], unjudged: [{host, text}], synced}."""
_SUGGEST = Subcommand(
    "suggest",
    "[PROGRAM]",
    "print a policy or an allow list from the flows seen",
    _suggest,
    "Print a policy that allows only the flows seen, or the outside names that one program has used.",
    (
        Option("--since", "TIME", f"use the flows of the last 10m, 2d, … (default: {_DEFAULT_SINCE})"),
        Option(_ALLOW_LIST, help="print one program's list for `run --egress-allow @FILE`"),
    ),
    examples=("--since 1h > policy.toml", "--allow-list agent > allowed.txt"),
    details="""
It reads the flows and open connections of all hosts, and warns if they do not cover the period. Review its output
before you apply it. With --allow-list, PROGRAM is a name or ID on this host, also of one that has exited. The default
is the last that ran with --egress-audit.

JSON: {text, warnings: [text]}, and with --allow-list {program, entries: [text], denied: [text]} too.""",
)
_CHECK = Subcommand(
    "check",
    "FILE",
    "run a policy's tests, and show what it would change",
    _check,
    "Run a policy's tests, and show what it would change. FILE may be `-` for standard input.",
    (_UNKNOWN_KEYS,),
    examples=("policy.toml",),
    details="""
Exit code 1: the document is rejected.

JSON: {rules, owners, tests, errors and warnings: [{line, column, text}], changes: [{client, server, port, protocol,
before, after, rule, line}], losses: [{program (null: a gateway), host, reason}], replaces (an id),
keep_lookups: [the line of each rule whose programs may look up all outside names]}.""",
)
_APPLY = Subcommand(
    "apply",
    "FILE",
    "check a policy, then enforce it on all hosts",
    _apply,
    "Check a policy, then enforce it on all hosts. FILE may be `-` for standard input.",
    (_CUT, _UNKNOWN_KEYS, Option("--force", help="apply it although this host cannot confine hostile programs")),
    examples=("policy.toml", "--cut policy.toml"),
    details=_APPLY_DETAILS,
)
_SHOW = Subcommand(
    "show",
    "[VERSION]",
    "print the policy in force, or an earlier one",
    _show,
    "Print the document of the policy in force, or of this version.",
    examples=("", "3 > old.toml"),
    details="JSON: one entry of `appswitch policy history` with its text, or null.",
)
_HISTORY = Subcommand(
    "history",
    "",
    "list the last 10 versions",
    _history,
    "List the last 10 versions of the policy, and who has applied them.",
    details="JSON: [{version, id, current, overruled, cut, time, user, host, note}].",
)
_ROLLBACK = Subcommand(
    "rollback",
    "[VERSION]",
    "apply an earlier version again",
    _rollback,
    "Apply the previous version, or this one, again. Version 0 is the group rule.",
    (_CUT, _UNKNOWN_KEYS),
    examples=("", "3 --cut"),
    details=_APPLY_DETAILS,
)
_TEST = Subcommand(
    "test",
    "CLIENT SERVICE:PORT[/udp]",
    "show the decision for two running programs",
    _test,
    "Show what the policy in force decides for a client and a service.",
    examples=("web db:5432", "agent outside:example.com:443"),
    details="""
It takes names, addresses, IDs, outside:ADDRESS or outside:DOMAIN.

Exit code 1: it finds only denials.

JSON: [{client, server, port, protocol, hosts, decision: allowed | audited | denied, rule, line}].""",
)
COMMAND = ParentCommand(
    "policy",
    "Manage the access policy: one TOML document for all hosts, with its own tests.",
    (_SUGGEST, _CHECK, _APPLY, _SHOW, _HISTORY, _ROLLBACK, _TEST),
    (OUTPUT, RUN_DIR),
    """
A document looks like this (docs/guides/policy.md):

    default = "group"           # or "allow", "deny"
    [[rule]]                    # the first that matches decides
    from = { name = "web-*" }   # name, ip, tag, user, host, outside
    to = { tag = "tier=db", port = [5432, "9000-9100"], protocol = "tcp" }
    action = "allow"            # or "deny", "audit"
    [[rule]]
    to = { domain = "*.example.com", port = 443 }   # an outside name
    action = "allow"
    [[owner]]                   # who may claim it (docs/guides/policy.md#owners)
    name = "db*"                # or ip, tag, gateway = true
    by = { host = "db-*", user = "postgres" }""",
)
