"""`appswitch app config`: shows and unsets what `app up` has remembered."""

from appswitch.app import access
from appswitch.app.copy import config as remembered_settings
from appswitch.app.copy.locate import Locator
from appswitch.cli.commands.app import arguments
from appswitch.cli.main import print_status, print_stderr
from appswitch.cli.output.formatting import report
from appswitch.cli.parsing.options import Option, UsageError, Values, either, suggestion

UNSET = Option("--unset", "SETTING", "forget this setting, or all", many=True)
_ALL = "all"


def config(values: Values, _: list[str]) -> int:
    names = _names(values)
    locator = Locator(arguments.parse(values))
    found = remembered_settings.remembered(locator)
    if names:
        if values.flag("--output"):
            raise UsageError(f"{UNSET.name} prints no table: leave --output out")
        access.check_caller(locator.copies.run_dirs[0])
        return _unset(found, names)
    if not found and values.one("--output") != "json":
        return print_stderr("nothing is remembered for this folder")
    rows = [{"setting": each.name, "value": each.value, "scope": each.scope} for each in found]
    return report(values, rows, ["SETTING", "VALUE", "SCOPE"], [list(row.values()) for row in rows])


def _names(values: Values) -> list[str]:
    known = (*remembered_settings.NAMES, _ALL)
    names = [name.strip().lower().removeprefix("--") for text in values.all(UNSET.name) for name in text.split(",")]
    for name in (name for name in names if name not in known):
        raise UsageError(f"{UNSET.name} takes {either(known)}, not {name[:80]!r}{suggestion(name, known)}")
    return names


def _unset(found: list[remembered_settings.RememberedValue], names: list[str]) -> int:
    chosen = [each for each in found if each.name in names or _ALL in names]
    for each in chosen:
        each.check()
    for each in chosen:
        each.unset()
        print_status(f"forgot {each.name} for {each.scope}: {each.value}")
    for name in sorted(set(names) - {each.name for each in chosen} - {_ALL}):
        print_stderr(f"{name} is not remembered for this folder")
    if chosen:
        return print_stderr("a copy that runs stays as it is until the next `appswitch app up`")
    return print_stderr("nothing is remembered for this folder") if _ALL in names else 0
