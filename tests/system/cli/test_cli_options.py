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


@pytest.mark.parametrize("value", ["-x", "--tag", "--trace", "-h", "-1", "a=b"])
def test_a_value_may_look_like_an_option(value: str) -> None:
    for argv in (["--name", value, "x"], [f"--name={value}", "x"]):
        values = read(RUN, argv)
        assert (values.given(), values.one("--name"), values.args) == (["--name"], value, ["x"])


@pytest.mark.parametrize(
    ("line", "value", "program"),
    [
        ("--hostname web1 -- true", "web1", "true"),
        ("--hostname web1 --name web --trap-epoll never -- true", "web1", "true"),
        ("--hostname=web1 ./server", "web1", "./server"),
        ("--hostname ./server", "", "./server"),
        ("--hostname ./server -- -x", "", "./server -- -x"),
        ("--hostname nginx", "", "nginx"),
        ("--hostname server --name a", "", "server --name a"),
        ("--hostname npm test -- --watch", "", "npm test -- --watch"),
        ("--hostname cargo --offline -- x", "", "cargo --offline -- x"),
        ("--hostname --name web server -- x", "", "server -- x"),
        ("--hostname -- web1 -- x", "", "web1 -- x"),
        ("--trap-epoll never -- true", "never", "true"),
        ("--trap-epoll never --name web nginx --trace", "never", "nginx --trace"),
        ("--trap-epoll nginx -- x", "", "nginx -- x"),
        ("--trap-epoll true", "", "true"),
        ("--trace ./server", "", "./server"),
        ("--trace server -- -x", "", "server -- -x"),
        ("--trace=calls.log server", "calls.log", "server"),
    ],
)
def test_an_optional_value_is_told_from_the_program(line: str, value: str, program: str) -> None:
    values = read(RUN, line.split())
    assert (values.one(values.given()[0]), values.args) == (value, program.split())


def test_an_empty_value_is_a_value() -> None:
    values = read(RUN, ["--name=", "x"])
    assert values is not None
    assert values.one("--name") == ""


@pytest.mark.parametrize(
    ("argv", "words"),
    [
        (["--nmae", "web"], "unknown option --nmae"),
        (["-x"], "unknown option -x"),
        (["--nam", "web"], "unknown option --nam "),
        (["--nmae=a b", "x"], "unknown option --nmae "),
        (["-5"], "unknown option -5"),
        (["-hostname", "x"], "unknown option -hostname"),
        (["-p80:80", "x"], "use --expose"),
        (["--name"], "--name needs a value"),
        (["--name", "--", "x"], "--name needs a value"),
        (["--trace=", "x"], "--trace= needs a value"),
        (["--sandbox=yes", "x"], "--sandbox takes no value"),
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
