"""Handles the control requests of `appswitch policy`. The supervisor runs each in a separate process."""

import os
from base64 import b64decode
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManagePolicy
from appswitch.model.policy.versions import decompress, number_of
from appswitch.switch.policy import inventory, users
from appswitch.switch.policy.history import History
from appswitch.switch.policy.store import Store
from appswitch.table.telemetry import dns_names
from appswitch.util import previous_release

Row = dict[str, Any]
_MAX_NOTE_LENGTH = 200


def answer(store: Store, uid: int, request: ManagePolicy) -> Any:
    """Perform the request for the user `uid`, and return its JSON result. Raises SwitchError on failure."""
    match request.action:
        case "history":
            versions = store.versions()
            return [_history_row(versions, id_) for id_ in versions.packed]
        case "show":
            return _show(store.versions(), request.version)
        case "inventory":
            return inventory.inventory(store.view, store.table, uid)
        case "lookups":
            return {"lookups": dns_names.read_all(store.table.directory)} | previous_release.NO_OUTDATED_HOSTS
        case "apply":
            return _apply(store, uid, request)


def _apply(store: Store, uid: int, request: ManagePolicy) -> Row:
    """Apply a new policy version. Return its number and id, and the result of `--cut` on this host."""
    if uid not in (0, os.geteuid()):
        raise SwitchError(f"only root and the switch's user ({os.geteuid()}) may change the policy")
    try:
        text = str(decompress(b64decode(request.text)))
    except ValueError:
        raise SwitchError("the request has no policy: use `appswitch` of the same version") from None
    user, note, lenient = users.name_of(uid) or str(uid), request.note[:_MAX_NOTE_LENGTH], request.allow_unknown_keys
    try:
        report = store.apply(
            text,
            after=request.after,
            cutting=request.cut,
            user=user,
            note=note,
            allow_unknown_keys=lenient,
            force=request.force,
        )
    except OSError as error:
        paths = f"{store.path} and {store.view.run_dir}"
        raise SwitchError(f"cannot save the policy ({error.strerror}): check that {paths} can be written") from None
    unjudged = [{"host": store.table.policy.access().host, "text": line} for line in report.unjudged]
    return {"version": number_of(report.id), "id": report.id, "cut": report.ended, "unjudged": unjudged}


def _history_row(versions: History, id_: str) -> Row:
    """Return the row of one version for `policy history`, without its text."""
    fields = versions.version(id_)._asdict()
    del fields["text"], fields["ancestors"]
    fields["overruled"] = id_ in versions.overruled(versions.packed)
    return {"version": fields.pop("number"), "id": id_, "current": id_ == versions.current} | fields


def _show(versions: History, wanted: str | None) -> Row | None:
    """Return the version with the number or id `wanted`, with its text. The default is the current version, if any."""
    matching = [id_ for id_ in versions.packed if wanted in (None, id_, str(number_of(id_)))]
    if not matching:
        if wanted is None:
            return None
        raise SwitchError(f"there is no version {wanted[:80]!r}: `appswitch policy history` shows those that are kept")
    overruled = versions.overruled(versions.packed)
    winners = [id_ for id_ in matching if id_ not in overruled]  # versions may share a number after a conflict
    newest = (winners or matching)[-1]
    return _history_row(versions, newest) | {"text": versions.version(newest).text}
