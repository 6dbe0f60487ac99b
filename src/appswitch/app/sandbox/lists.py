"""Changes the allow lists in the plan of a copy that runs in a sandbox. This module does no I/O."""

from collections.abc import Collection

from appswitch.app.file import allow_lists
from appswitch.app.file.document import EXTERNAL
from appswitch.app.options import PartOptions
from appswitch.app.plan import Plan
from appswitch.model.options import allow_list, allow_list_changes
from appswitch.model.options.program_spec import ProgramSpec


def extended(plan: Plan, entries: str) -> Plan:
    """Return the plan in which all parts, and the commands of `app run`, may also reach these normalized entries."""
    added = [] if entries == allow_list.NONE else allow_lists.split(entries)
    return plan.with_all_options(
        lambda options: options.adding(ProgramSpec.egress_allow, *added) if _has_list(options) else options
    )


def changed(plan: Plan, targets: Collection[str], entries: str, *, remove: bool) -> Plan:
    """Return the plan after `appswitch allow` for the parts with these labels or names. Raises ValueError."""
    change = allow_list_changes.removed if remove else allow_list_changes.added
    parts = {
        key: part._replace(options=_replaced(part.options, change(_list_of(part.options), entries)))
        for key, part in plan.parts.items()
        if part.kind != EXTERNAL and _has_list(part.options) and (part.label in targets or part.host in targets)
    }
    return plan._replace(parts=plan.parts | parts)


def _has_list(options: PartOptions) -> bool:
    return options.value(ProgramSpec.egress) != "deny"


def _list_of(options: PartOptions) -> str:
    return allow_list.normalize(options.values(ProgramSpec.egress_allow))


def _replaced(options: PartOptions, entries: str) -> PartOptions:
    if entries == _list_of(options):
        return options
    return options.replacing(ProgramSpec.egress_allow, *allow_lists.split(entries))
