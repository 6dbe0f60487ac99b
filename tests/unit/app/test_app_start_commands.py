"""The words of `app up -- CMD`, what is remembered of them, and the command that a folder implies."""

import os

import pytest

from appswitch.app import servers
from appswitch.app.file import loader, start_command
from appswitch.control.errors import SwitchError

DEV = '{"scripts": {"dev": "x"}}'


def part_of(folder, *words):
    plan = loader.load(start_command.file_in(folder), "shop", {}, loader.LoadOptions(command=words))
    return plan.parts[start_command.PART]


@pytest.mark.parametrize(
    ("words", "argv", "program"),
    [
        (["npm", "run", "a b", "$X", "&&"], ["npm", "run", "a b", "$X", "&&"], "npm"),
        (["npm run dev"], ["npm", "run", "dev"], "npm"),
        (["npm run dev && x"], ["/bin/sh", "-c", "npm run dev && x"], "npm"),
        (["cd web && x"], ["/bin/sh", "-c", "cd web && x"], None),
        (["A=1 npm start"], ["/bin/sh", "-c", "A=1 npm start"], None),
        (["A=1", "B=", "make", "C=2"], ["make", "C=2"], "make"),
        (["./my script"], ["./my script"], "./my script"),
    ],
)
def test_the_words_become_one_private_part_without_a_port(tmp_path, words, argv, program):
    (tmp_path / "my script").touch()
    part = part_of(tmp_path, *words)
    assert (part.command, start_command.program_of(part.command)) == (argv, program)
    assert ("PORT" in part.env, servers.is_private(part), part.opens_any) == (False, True, False)


@pytest.mark.parametrize("words", [[""], [" "], ["A=1"], ["A=1", "B=2"], ["x" * 200_000]])
def test_words_that_are_no_command(tmp_path, words):
    with pytest.raises(SwitchError, match=r"names no program|longer than"):
        part_of(tmp_path, *words)


def test_the_variables_of_a_command(tmp_path):
    env = part_of(tmp_path, "A=${APPSWITCH_APP}", "PORT=3001", "x").env
    assert (env["A"], env["APPSWITCH_URL"]) == ("shop", "http://shop.localhost:3001")
    (tmp_path / ".env").write_text("PORT=4000\n")  # the project's API reads this, and its front end must not
    assert "PORT" not in part_of(tmp_path, "x").env


def test_a_command_is_shown_without_control_characters():
    assert start_command.show(["echo", "a b", "\x1b[2J\n"]) == r"echo 'a b' '\x1b[2J\n'"


@pytest.mark.parametrize(
    ("files", "command"),
    [
        ({"package.json": "\ufeff" + DEV, "compose.yaml": ""}, "npm run dev"),
        ({"package.json": DEV, "pnpm-lock.yaml": ""}, "pnpm run dev"),
        ({"package.json": DEV, "../bun.lock": ""}, "bun run dev"),
        ({"package.json": '{"packageManager": "yarn@4", "scripts": {"dev": ""}}', "bun.lock": ""}, "yarn run dev"),
        ({"package.json": '{"packageManager": "\\u001b[2J@1", "scripts": {"start": ""}}'}, "npm run start"),
        ({"package.json": DEV, "bin/dev": ""}, "bin/dev"),
        ({"package.json": DEV, "composer.json": DEV}, "composer run dev"),
        ({"manage.py": "", "uv.lock": ""}, "uv run python manage.py runserver"),
        ({"Makefile": "all:\ndev: all\n"}, "make dev"),
        ({"../package.json": DEV}, "npm run dev"),
        ({"Makefile": "dev := 1\n", "package.json": '{"scripts": ["dev"]}'}, "CMD"),
        ({"package.json": "[" * 100_000}, "CMD"),
        ({"package.json": None, "Makefile": None}, "CMD"),
    ],
)
def test_the_suggested_command(tmp_path, files, command):
    (tmp_path / ".git").mkdir()
    (tmp_path / "web/bin").mkdir(parents=True)
    for name, text in files.items():
        path = tmp_path / "web" / name
        if text is None:
            os.mkfifo(path)
        else:
            path.write_text(text)
            path.chmod(0o755)
    assert f"`appswitch app up -- {command}`" in loader.missing_file_message(tmp_path / "web")
