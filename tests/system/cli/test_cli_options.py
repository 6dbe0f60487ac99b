"""Reading command lines."""

import shlex

import pytest

from appswitch.cli import main as cli_main
from appswitch.cli.commands.run import COMMAND as RUN
from appswitch.cli.parsing import help
from appswitch.cli.parsing.options import HELP, Command, Option, UsageError, read

LIST = Command("list", "", "Lists.", (Option("--output", "FORMAT", "how", ("table", "json"), short="-o"),), lambda _: 0)


def test_options_end_at_the_first_argument() -> None:
    values = read(RUN, ["--name", "web", "server", "--name", "x", "--", "y"])
    assert values is not None
    assert values.one("--name") == "web"
    assert values.args == ["server", "--name", "x", "--", "y"]


def test_options_end_at_two_dashes() -> None:
    values = read(RUN, ["--tag=a=1", "--tag", "b=2", "--", "--name", "--"])
    assert values is not None
    assert values.all("--tag") == ["a=1", "b=2"]
    assert values.args == ["--name", "--"]


def test_an_empty_value_is_a_value() -> None:
    values = read(RUN, ["--name=", "x"])
    assert values is not None
    assert values.one("--name") == ""


@pytest.mark.parametrize(
    ("argv", "words"),
    [
        (["--nmae", "web"], "unknown option --nmae"),
        (["-x"], "unknown option -x"),
        (["--name"], "--name needs a value"),
        (["--name", "a", "--name", "b"], "given twice"),
        (["--transport", "pigeon"], "auto, tcp, unix or no-unix"),
    ],
)
def test_an_invalid_command_line_gets_an_error_message(argv: list[str], words: str) -> None:
    with pytest.raises(UsageError, match=words):
        read(RUN, argv)


def test_unexpected_arguments_are_refused() -> None:
    with pytest.raises(UsageError, match="unexpected argument 'x'"):
        read(LIST, ["x"])


@pytest.mark.parametrize("argv", [["-o", "json"], ["-ojson"]])
def test_short_options(argv: list[str]) -> None:
    values = read(LIST, argv)
    assert values is not None
    assert values.one("--output") == "json"


@pytest.mark.parametrize("word", ["--help", "-h"])
def test_help_options_are_recognized(word: str) -> None:
    assert read(LIST, [word]) is None
    assert read(RUN, ["--name", "x", word]) is None
    assert read(RUN, ["program", word]) is not None, "that is the program's own"


@pytest.mark.parametrize("command", list(help.topics(cli_main.COMMANDS)), ids=lambda command: command.name)
def test_every_command_explains_all_its_options(command: Command) -> None:
    text = help.help_text(command)
    assert text.startswith(f"Usage: appswitch {command.name}")
    assert all(option.name in text and option.help for option in (*command.options, HELP))
    assert max(map(len, text.splitlines())) <= 80
    assert text.index("Examples:") < text.index("-h, --help")
    for example in help.examples(command):
        assert read(command, shlex.split(example)[1 + len(command.name.split()) :]) is not None


def test_the_overview_has_every_command_in_one_group_and_fits_a_terminal() -> None:
    assert sorted(name for names in help.GROUPS.values() for name in names) == sorted(cli_main.COMMANDS)
    assert max(map(len, help.overview(cli_main.COMMANDS).splitlines())) <= 80


def test_help_of_a_command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("sys.argv", ["appswitch", "help", "run"])
    assert cli_main.main() == 0
    assert capsys.readouterr().out.startswith("Usage: appswitch run")
