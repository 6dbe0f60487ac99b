"""Subcommands: their help, the command lines that they accept, and the hints for mistakes."""

import re
import shlex
from itertools import combinations

import pytest

from appswitch.cli import main
from appswitch.cli.parsing import help, options
from appswitch.cli.parsing.options import Option, UsageError
from appswitch.cli.parsing.subcommands import ParentCommand

TOPICS = {command.name: command for command in help.topics(main.COMMANDS)}
PARENTS = {name: command for name, command in TOPICS.items() if isinstance(command, ParentCommand)}


def resolve(line: str) -> tuple[str, list[str]]:
    name, *argv = shlex.split(line)
    subcommand, args = PARENTS[name].resolve(options.read(PARENTS[name], argv))
    return subcommand.name, args


@pytest.fixture
def appswitch(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]):
    def run(line: str) -> tuple[int, str]:
        monkeypatch.setattr("sys.argv", ["appswitch", *shlex.split(line)])
        monkeypatch.setattr("signal.signal", lambda *_: None)
        return main.main(), "".join(capfd.readouterr())

    return run


def test_no_command_spells_subcommands_out_in_its_usage() -> None:
    assert [name for name, command in TOPICS.items() if re.search(r"[a-z] \| ", command.usage)] == ["completion"]


@pytest.mark.parametrize("parent", PARENTS)
def test_each_subcommand_has_its_own_help_and_one_line_in_its_parents(appswitch, parent: str) -> None:
    code, overview = appswitch(f"{parent} --help")
    assert code == 0
    for name, command in PARENTS[parent].subcommands.items():
        assert re.search(rf"^  {name} +{re.escape(command.brief)}$", overview, re.MULTILINE)
        for line in (f"{parent} {name} --help", f"help {parent} {name}"):
            assert appswitch(line) == (0, help.help_text(command) + "\n")
        for example in help.examples(command):
            assert resolve(re.sub(r"^appswitch | [<>] .*", "", example))[0] == name


def test_the_help_of_a_subcommand_has_only_its_options(appswitch) -> None:
    _, text = appswitch("app --as up logs -h")
    assert text.startswith("Usage: appswitch app logs [OPTIONS] [PART]...")
    assert "--tail" in text
    assert "--detach" not in text
    assert "--tail" not in appswitch("app --help")[1]


@pytest.mark.parametrize("parent", PARENTS)
def test_options_of_one_name_have_one_form(parent: str) -> None:
    def form(option: Option) -> tuple[object, ...]:
        return bool(option.metavar), option.short, option.many, option.optional, option.choices

    declared = [option for command in PARENTS[parent].subcommands.values() for option in command.options]
    for one, other in combinations(declared, 2):
        if one.name == other.name:
            assert form(one) == form(other), one.name
        else:
            assert not one.short or one.short != other.short


@pytest.mark.parametrize(
    ("line", "name", "args"),
    [
        ("app -d --timeout 5s up web", "up", ["web"]),
        ("app --as ps logs -f", "logs", []),
        ("app -- up", "up", []),
        ("app run pytest -f --help", "run", ["pytest", "-f", "--help"]),
        ("app exec api --instance 2 gdb -q", "exec", ["api", "gdb", "-q"]),
        ("token --ttl 1h", "create", []),
        ("key add -", "add", ["-"]),
        ("members --force remove b", "remove", ["b"]),
        ("reservations release a b", "release", ["a", "b"]),
        ("policy --allow-unknown-keys --cut rollback", "rollback", []),
        ("config --workers 2 show", "show", []),
    ],
)
def test_these_command_lines_are_accepted(line: str, name: str, args: list[str]) -> None:
    assert resolve(line) == (name, args)


@pytest.mark.parametrize("parent", PARENTS)
def test_each_subcommand_refuses_the_options_that_only_its_siblings_list(parent: str) -> None:
    for name, command in PARENTS[parent].subcommands.items():
        listed = {option.name for option in options.all_options(command.options)}
        for option in options.all_options(PARENTS[parent].accepted_options):
            if option.name not in listed:
                value = f"={next(iter(option.choices), 'x')}" if option.metavar else ""
                with pytest.raises(UsageError, match=f"{option.name} applies only to"):
                    resolve(f"{parent} {name} {option.name}{value}")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("app", "missing subcommand: use up, down"),
        ("app stop", "did you mean down?"),
        ("policy aply x", "did you mean apply?"),
        ("policy apply", "missing FILE: write policy apply FILE"),
        ("policy test web", "missing SERVICE:PORT"),
        ("policy show 1 2", "unexpected argument '2'"),
        ("policy check --cut x", "--cut applies only to apply, rollback"),
        ("token list --ttl 1h", "--ttl applies only to create"),
        ("app up -f x", "--follow applies only to logs; --file names the file"),
        ("app run -f x", "write -- before the command"),
        ("app run", "missing CMD"),
        ("container forget --dry-run db.shop", "--dry-run applies only to install, uninstall"),
    ],
)
def test_mistakes_are_explained(line: str, message: str) -> None:
    with pytest.raises(UsageError, match=re.escape(message)):
        resolve(line)


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("logs web", "`appswitch app logs web`"),
        ("logs -f web", "`appswitch app logs -f web`"),
        ("up -d", "`appswitch app up -d`"),
        ("down web", "`appswitch app down web`"),
        ("restart web", "`appswitch app restart`"),
        ("app logs --nonsense", "`appswitch app logs --help`"),
        ("app --nonsense logs", "`appswitch app --help`"),
        ("logs --nonsense", "--nonsense; see `appswitch logs --help`"),
    ],
)
def test_an_error_points_to_the_right_command(appswitch, line: str, hint: str) -> None:
    code, text = appswitch(line)
    assert code == 2
    assert hint in text


@pytest.mark.parametrize("name", ["run", "up", "app up", "config show"])
def test_long_lists_of_options_are_grouped(name: str) -> None:
    sections = help.option_sections(TOPICS[name])
    assert max(map(len, sections.values())) <= 12
    assert sum(map(len, sections.values())) == len(options.all_options(TOPICS[name].options))
    assert all(f"\n{title}:\n" in help.help_text(TOPICS[name]) for title in sections)
