"""Answers to `appswitch policy`, each in a process of its own."""

from __future__ import annotations

import os
from base64 import b64decode
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManagePolicy
from appswitch.model.policy.versions import decompress, number_of
from appswitch.switch.policy import inventory, users
from appswitch.switch.policy.history import History
from appswitch.switch.policy.store import Store

Row = dict[str, Any]
_NOTE_MOST = 200


def answer(store: Store, uid: int, request: ManagePolicy) -> Any:
    """Return the result for the user `uid`. Raises SwitchError."""
    match request.action:
        case "history":
            kept = store.versions()
            return [_listed(kept, id_) for id_ in kept.packed]
        case "show":
            return _shown(store.versions(), request.version)
        case "inventory":
            return inventory.inventory(store.view, store.table, uid)
        case "apply":
            return _apply(store, uid, request)


def _apply(store: Store, uid: int, request: ManagePolicy) -> Row:
    if uid not in (0, os.geteuid()):
        raise SwitchError(f"only root and the switch's user ({os.geteuid()}) may change the policy")
    try:
        text = str(decompress(b64decode(request.text)))
    except ValueError:
        raise SwitchError("the request has no policy: use `appswitch` of the same version") from None
    user, note, lenient = users.name_of(uid) or str(uid), request.note[:_NOTE_MOST], request.allow_unknown_keys
    try:
        done = store.apply(
            text, after=request.after, cutting=request.cut, user=user, note=note, allow_unknown_keys=lenient
        )
    except OSError as error:
        where = f"{store.path} and {store.view.run_dir}"
        raise SwitchError(f"cannot save the policy ({error.strerror}): check that {where} can be written") from None
    unjudged = [{"host": store.table.policy.access().host, "text": line} for line in done.unjudged]
    return {"version": number_of(done.id), "id": done.id, "cut": done.ended, "unjudged": unjudged}


def _listed(kept: History, id_: str) -> Row:
    fields = kept.version(id_)._asdict()
    del fields["text"], fields["ancestors"]
    fields["overruled"] = id_ in kept.overruled(kept.packed)
    return {"version": fields.pop("number"), "id": id_, "current": id_ == kept.current} | fields


def _shown(kept: History, wanted: str | None) -> Row | None:
    """By number or id; None when the current one is wanted, and there is none."""
    found = [id_ for id_ in kept.packed if wanted in (None, id_, str(number_of(id_)))]
    found.sort(key=kept.overruled(kept.packed).__contains__, reverse=True)  # a number means the winning side's
    if not found and wanted is not None:
        raise SwitchError(f"there is no version {wanted[:80]!r}: `appswitch policy history` shows those that are kept")
    return _listed(kept, found[-1]) | {"text": kept.version(found[-1]).text} if found else None
