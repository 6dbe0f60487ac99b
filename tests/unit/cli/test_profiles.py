"""How a profile's file becomes options of `run`."""

import re

import pytest

from appswitch.cli.commands import run
from appswitch.cli.parsing import options
from appswitch.cli.profiles import files, merging
from appswitch.control.errors import SwitchError
from appswitch.model.options.profile import project_names
from appswitch.model.sandbox.home_records import HomeRecord

pytestmark = pytest.mark.security


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "appswitch/profiles").mkdir(parents=True)
    return tmp_path / "appswitch/profiles/agent.toml"


def merged(line="", name="agent"):
    values = options.read(run.COMMAND, line.split())
    return values, merging.apply(name, values, run.COMMAND.options)


def test_the_command_line_adds_to_lists_and_overrides_the_rest(path):
    path.write_text(
        'pass-env = ["A"]\nname = "saved"\nweight = 5\nhost-port = [5432]\nforward = false\nhostname = true'
    )
    values, _ = merged("--pass-env B --name typed")
    assert sorted(values.all("--pass-env")) == ["A", "B"]
    given = [values.one(f"--{key}") for key in ("name", "weight", "host-port", "forward", "hostname", "leftovers")]
    assert given == ["typed", "5", "5432", None, "", None]


@pytest.mark.parametrize(("written", "given"), [("true", ""), ("false", "never"), ('"auto"', "auto")])
def test_an_option_that_the_switch_decides_can_be_turned_on_and_off(path, written, given):
    path.write_text(f"trap-epoll = {written}")
    assert merged()[0].one("--trap-epoll") == given


def test_a_sandbox_gets_its_defaults_unless_the_profile_says_otherwise(path, tmp_path, monkeypatch):
    (tmp_path / "link").symlink_to(path.parent)
    monkeypatch.chdir(tmp_path / "link")
    path.write_text("sandbox = true")
    values, applied = merged()
    assert (values.one("--name"), applied.old_home_name) == project_names("agent", str(path.parent))
    assert values.one("--home") is None
    path.write_text('sandbox = true\nname = false\nhome = false\nleftovers = "Keep"')
    values, _ = merged()
    assert (values.one("--name"), values.one("--home"), values.one("--leftovers")) == (None, "none", "keep")


def test_a_home_leaves_room_for_the_path_of_a_socket():
    home = HomeRecord("opencode", "/home/alexandra/src/customer-portal-frontend", (1, 2, "")).home
    assert len(f"/home/alexandra/.local/state/appswitch/homes/{home}/.gnupg/S.gpg-agent.browser") < 107


def test_existing_homes_keep_their_names():
    assert project_names("codex", "/home/alice/src/shop") == ("codex-shop-634ecb82", "codex-shop-634ecb820da56afc")


@pytest.mark.parametrize("folder", ["/a/My App!", "/a/日本語", "/a/" + "x-" * 99, "/a/\udce9", "/a/.hidden"])
def test_any_folder_gives_a_valid_name(folder):
    name, _ = project_names("My_agent." + "y" * 50, folder)
    assert re.fullmatch("[a-z0-9]+(-[a-z0-9]+)+", name)
    assert len(name) <= 63


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_is_read_as_editors_save_it(path, encoding):
    path.write_bytes("# café\r\nsandbox = true\r\n".encode(encoding))
    assert merged()[0].flag("--sandbox")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("sandbx = true", "did you mean sandbox?"),
        ("pass_env = []", "did you mean pass-env?"),
        ('sandbox = "true"', "write sandbox = true"),
        ('pass-env = "KEY"', 'write pass-env = ["NAME"]'),
        ("pass-env = [1]", "a list of strings"),
        ('name = ["a"]', 'write name = "NAME"'),
        ("home = true", 'write home = "DIR"'),
        ('leftovers = "stpo"', "did you mean stop?"),
        ("leftovers = true", "auto, stop or keep"),
        ('read = ["a\\u0000"]', "zero byte"),
        ("\nsandbox = yes", "line 2"),
        ("sandbox\xa0= true", "NO-BREAK SPACE (U+00A0)"),
        ('name = "web”\n', "RIGHT DOUBLE QUOTATION MARK"),
        pytest.param("read = " + "[" * 9999, "too deeply", id="nested"),
        pytest.param("#" * (files.MAX_FILE_SIZE + 1), "exceeds 1 MiB", id="large"),
    ],
)
def test_a_mistake_names_the_file_and_the_nearest_choice(path, text, expected):
    path.write_text(text)
    with pytest.raises(SwitchError, match=f"{path}.*{re.escape(expected)}"):
        merged()


def test_an_unknown_profile_names_the_nearest(path):
    path.touch()
    with pytest.raises(SwitchError, match=rf"{path.parent}/agnet.toml \(did you mean agent\?\)"):
        merged(name="agnet")
    with pytest.raises(SwitchError, match="is not the name of a profile"):
        merged(name="../profiles/agent")


def test_relative_variables_never_find_a_profile_in_the_project(path, tmp_path, monkeypatch):
    path.touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", ".")
    monkeypatch.setenv("HOME", ".")
    with pytest.raises(SwitchError, match="set HOME"):
        merged()
