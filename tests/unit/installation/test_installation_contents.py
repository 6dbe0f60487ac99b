"""The lists of what is pinned cover everything that is loaded late."""

from pathlib import Path

import pytest

from appswitch.features.kernel import objects
from appswitch.util.installation import contents
from support.installations import late_imports

#: `appswitch run` imports these only for options or situations that a runner's parts do not have.
NOT_FOR_PARTS = ("appswitch.switch.settings.spec", "appswitch.switch.program_request")
#: A runner draws no tables, so these need not be pinned.
RICH = ("rich.cells", "rich.console", "rich.table", "rich.text")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "pinned"),
    [
        (["appswitch.switch.startup,appswitch.assembly"], contents.SWITCH_MODULES),
        (["appswitch.cli.commands.app", *NOT_FOR_PARTS, *RICH], (*contents.RUN_MODULES, "rich")),
    ],
    ids=["switch", "runner"],
)
def test_every_late_import_is_pinned(arguments, pinned):
    late = late_imports(Path(contents.PATH), *arguments)["all"]
    assert "idna.core" in late
    assert [name for name in late if name not in pinned and name.partition(".")[0] not in pinned] == []


def test_the_bpf_programs_and_their_sources_are_pinned():
    files = [*objects.DIRECTORY.glob(f"*{objects.SUFFIX}"), *objects.SOURCES.glob("*.[ch]")]
    assert sorted(contents.find_data(contents.SWITCH_DATA)) == sorted(map(str, files))
