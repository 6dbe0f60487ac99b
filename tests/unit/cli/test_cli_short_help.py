"""`-h` fits one screen, and `--help` has everything."""

import re
import shlex

import pytest

from appswitch.cli import main
from appswitch.cli.parsing import catalog, help, options

TOPICS = {command.name: command for command in help.topics(main.COMMANDS)}
COLUMNS, ROWS = 80, 40


@pytest.fixture
def output_of(monkeypatch, capfd):
    def run(line):
        monkeypatch.setattr("sys.argv", ["appswitch", *line.split()])
        monkeypatch.setattr("signal.signal", lambda *_: None)
        assert main.main() == 0
        return capfd.readouterr().out

    return run


def listed_options(text):
    return set(re.findall(r"^  (?:-\w, )?(--[\w-]+)", text, re.MULTILINE))


def examples_in(text):
    """Return the arguments of each example, without its redirection."""
    lines = re.findall(r"^  appswitch (.*?)(?: [<>] .*)?$", text, re.MULTILINE)
    assert lines, text
    return [shlex.split(line) for line in lines]


def test_each_summary_fits_a_screen_and_names_the_full_help(output_of):
    for name in ("", *TOPICS):
        lines = output_of(f"{name} -h").splitlines()
        assert len(lines) <= ROWS - 2, f"leave room for two prompts: give `{name}` fewer common_options"
        assert max(map(len, lines)) <= COLUMNS, name
        assert shlex.join(["appswitch", *name.split(), "--help"]) in lines[-1]


def test_each_summary_has_examples_that_parse(output_of):
    for name in ("", *TOPICS):
        for first, *arguments in examples_in(output_of(f"{name} -h")):
            command = TOPICS[first]
            values = options.read(command, arguments)
            assert values is not None
            if command.subcommands:
                command.resolve(values)  # raises if the subcommand takes other options or arguments


def test_each_summary_explains_its_subcommands_or_the_options_of_its_examples(output_of):
    for name, command in TOPICS.items():
        text = output_of(f"{name} -h")
        assert all(f"\n  {subcommand} " in text for subcommand in command.subcommands)
        if not command.subcommands:
            for example in examples_in(text):
                values = options.read(TOPICS[example[0]], example[1:])
                assert {option.name for option in command.options if values.flag(option.name)} <= listed_options(text)


def test_the_full_help_has_every_option(output_of):
    for name, command in TOPICS.items():
        declared = {option.name for option in options.all_options(command.options)}
        assert declared <= listed_options(output_of(f"{name} --help"))


def test_the_short_overview_names_every_command(output_of):
    listed = re.findall(r"(?:  |, )(\w+)(?=  |,|\n)", output_of("-h"))
    assert set(main.COMMANDS) <= set(listed)
    assert all(summary in output_of("--help") for summary in main.COMMANDS.values())


@pytest.mark.parametrize(
    ("line", "is_short"),
    [
        ("run --name web -h", True),
        ("run -h -- ls --help", True),
        ("run --help -- ls -h", False),
        ("run -h --help", False),
        ("help run", False),
    ],
)
def test_only_the_short_flag_gives_the_summary(output_of, line, is_short):
    assert ("--health-interval" not in output_of(line)) is is_short


def test_the_summaries_are_the_same_without_the_catalog(output_of, monkeypatch, tmp_path):
    expected = [output_of(f"{name} -h") for name in TOPICS]
    monkeypatch.setattr(catalog, "PATH", tmp_path / "missing")
    assert [output_of(f"{name} -h") for name in TOPICS] == expected
