"""Changes the allow lists in the plan of a copy that runs in a sandbox. This module does no I/O."""

from collections.abc import Collection, Sequence

from appswitch.app.file import allow_lists
from appswitch.app.file.document import EXTERNAL
from appswitch.app.plan import Part, Plan
from appswitch.model.options import allow_list, allow_list_changes

_OPTION = f"--{allow_lists.ALLOW}="


def extended(plan: Plan, entries: str) -> Plan:
    """Return the plan in which all parts, and the commands of `app run`, may also reach these normalized entries."""
    added = [] if entries == allow_list.NONE else _options(entries)
    parts = {key: part._replace(options=[*part.options, *added]) for key, part in plan.parts.items() if _has_list(part)}
    return plan._replace(parts=plan.parts | parts, options=[*plan.options, *added])


def changed(plan: Plan, targets: Collection[str], entries: str, *, remove: bool) -> Plan:
    """Return the plan after `appswitch allow` for the parts with these labels or names. Raises ValueError."""
    change = allow_list_changes.removed if remove else allow_list_changes.added
    parts = {
        key: part._replace(options=_replaced(part.options, change(_list_of(part.options), entries)))
        for key, part in plan.parts.items()
        if _has_list(part) and (part.label in targets or part.host in targets)
    }
    return plan._replace(parts=plan.parts | parts)


def _has_list(part: Part) -> bool:
    return part.kind != EXTERNAL and "--egress=deny" not in part.options


def _list_of(options: Sequence[str]) -> str:
    return allow_list.normalize(option.removeprefix(_OPTION) for option in options if option.startswith(_OPTION))


def _replaced(options: Sequence[str], entries: str) -> list[str]:
    if entries == _list_of(options):
        return list(options)
    return [*(option for option in options if not option.startswith(_OPTION)), *_options(entries)]


def _options(entries: str) -> list[str]:
    return [_OPTION + chunk for chunk in allow_lists.split(entries)]
