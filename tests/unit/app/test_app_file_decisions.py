"""Reading application files: what they mean, and the file and line of each mistake."""

import contextlib
import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.app.file import app_toml, loader, planner
from appswitch.app.file.document import FileError, shell_command
from appswitch.app.plan import needed
from appswitch.control.errors import SwitchError

PART = '[a]\nrun = "x"\n'


@pytest.fixture
def load(tmp_path, monkeypatch):
    folder = tmp_path / "shop"

    def load(text, name=None, **others):
        for path, content in {"app.toml": text, **others}.items():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            if content is not None:
                (folder / path).write_bytes(content if isinstance(content, bytes) else content.encode())
        monkeypatch.chdir(folder)
        return loader.load(loader.find_file(folder), name, {"HOME": "/home/user"})

    return load


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("", 1, "has no part"),
        (PART + "neds = []", 3, "did you mean needs?"),
        (PART + 'depends_on = ["b"]', 3, "did you mean needs?"),
        (PART + "zzz = 1", 3, "the keys here are run,"),
        ('nme = "x"\n' + PART, 1, "did you mean name?"),
        ('run = "x"', 1, "belongs to a part"),
        (PART + "strict = true", 3, "above the first table"),
        ('[[a]]\nrun = "x"', 1, "single brackets"),
        (PART + '[a.b]\nrun = "y"', 3, "parts do not nest"),
        ("\n[a]\nneeds = []", 2, "exactly one of"),
        (PART + 'once = "y"', 3, "exactly one of"),
        ('[a]\nrun = " "', 2, "takes a command"),
        ('[a]\nrun = "x\\u0000"', 2, "NUL"),
        ("[a]\nrun = “x”", 2, "LEFT DOUBLE QUOTATION MARK"),
        (PART + PART, 3, "not TOML"),
        (PART + '[A]\nrun = "x"', 3, "already defined at line 1"),
        ('["a b"]\nrun = "x"', 1, "cannot name a part"),
        ('name = "a b"\n' + PART, 1, "cannot be a name"),
        ('strict = "yes"\n' + PART, 1, "true or false"),
        (PART + 'needs = ["dv"]\n[db]\nrun = "x"', 3, "no part 'dv'"),
        (PART + 'needs = ["a"]', 3, "cycle (a → a)"),
        (PART + 'needs = "b"\n[b]\nrun = "x"\nneeds = "c"\n[c]\nrun = "x"\nneeds = "a"', 3, "(a → b → c → a)"),
        (PART + 'dir = "missing"', 3, "not a folder"),
        ('[a]\napp = "../missing"', 2, "does not exist"),
        ('[a]\napp = ".."', 2, "has no app.toml"),
        ('[a]\napp = "."', 2, "includes form a cycle"),
        ('[a]\napp = "."\nopen = 80', 3, "included application"),
        ('[a]\napp = { name = "shop" }', 2, "belongs to this application"),
        (PART + "instances = 101", 3, "from 1 to 100"),
        (PART + "instances = true", 3, "from 1 to 100"),
        ('[a]\nonce = "x"\nrestart = "always"', 3, "runs once"),
        (PART + "restart = true", 3, '"always", not true'),
        (PART + 'stop-signal = "STOP"', 3, "one of TERM, INT"),
        (PART + 'env = ["A=1"]', 3, "takes a table"),
        (PART + "env-file = false", 3, 'a list of paths or "none", not false'),
        (PART + 'env_file = ["none", ".env"]', 3, "or only none"),
        ('\nenv_file = "gone"\n' + PART, 2, "gone does not exist"),
        (f"env-file = {['x'] * 33}\n" + PART, 1, "at most 32 files"),
        (PART + f'env.A = "{"${APPSWITCH_URL}" * 6000}"', 3, "longer than"),
        (PART + "open = 70000", 3, "open takes PORT"),
        (PART + 'weight = 2\nhealth = "htp"', 4, "health takes"),
        (PART + 'health = "tcp"\nhealth_interval = "soon"', 4, "health-interval takes"),
        (PART + 'tag = "x"', 3, "not a tag"),
        (PART + 'tags = ["app.needs=b"]', 3, "set by AppSwitch"),
        (PART + 'balance = "fast"', 3, "takes one of"),
        (PART + 'ip = "nowhere"', 3, "not an IPv4"),
        ('ip = "10.0.0.1"\n' + PART + 'ip = "10.0.0.1"', 4, "already has the address"),
        ("".join(f'[p{n}]\nrun = "x"\n' for n in range(501)), 1001, "at most 500 parts"),
        (PART + "#" * (1 << 20), 3, "limit of 1 MiB"),
        (PART + "x = " + "[" * 5000, 1, "nested too deeply"),
        (PART.encode() + b"# caf\xe9", 3, "UTF-8"),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 40 and "\n" not in value else "",
)
def test_a_mistake_is_reported_with_its_file_and_line(load, text, line, words):
    with pytest.raises(FileError) as caught:
        load(text)
    assert str(caught.value).startswith(f"app.toml:{line}: ")
    assert words in caught.value.text


def test_errors_in_other_files_name_those_files(load):
    for files, place in (
        ({"pay/app.toml": PART + "oops = 1"}, "pay/app.toml:3"),
        ({"pay/app.toml": PART, "pay/.env": "A=1\n\n\nB=secret\0\n"}, "pay/.env:4"),
        ({"pay/.env": "", "pay/app.toml": '\n[back]\napp = ".."'}, "pay/app.toml:3"),
    ):
        with pytest.raises(FileError, match=f"^{place}: ") as caught:
            load('[pay]\napp = "pay"', **files)
        assert "secret" not in str(caught.value)
    with pytest.raises(FileError, match=r"^old/Procfile:2: the file has no process"):
        load('[pay]\napp = "old"', **{"old/Procfile": "\nworker\n"})


def test_includes_have_limits(load):
    chain = {f"{'d/' * depth}app.toml": '[d]\napp = "d"' for depth in range(1, 17)}
    with pytest.raises(FileError, match="at most 16 deep"):
        load('[d]\napp = "d"', **chain)
    assert len(load('[d]\napp = "d"', **{f"{'d/' * 15}app.toml": PART}).parts) == 1
    twice = '[x]\napp = "d"\n[y]\napp = "d"'
    with pytest.raises(FileError, match="at most 500 parts"):
        load(twice, **{f"{'d/' * depth}app.toml": twice for depth in range(1, 15)})


def test_a_pipe_in_place_of_a_file_does_not_hang(load, tmp_path):
    load(PART)
    os.mkfifo(tmp_path / "shop/Procfile")
    with pytest.raises(SwitchError, match="not a regular file"):
        load('[a]\napp = "Procfile"')


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_files_mean_the_same_however_they_were_saved(load, encoding, newline):
    def saved(text):
        return text.replace("\n", newline).encode(encoding)

    dotenv = """export A=1\nB = "two ${A}\\n" # comment\nC='${A} $x'\n\nD=é#f\nE="x\ny"\nF=${HOME}/${NONE:-d}\nG\n"""
    plan = load(
        saved('[a]\nrun = """x\ny"""\n[b]\napp = "b"\n'),
        **{
            ".env": saved(dotenv),
            "b/Procfile": saved("Web: x $PORT\n\n  # no\nwork_er:y\n"),
            "b/.env": saved("PORT=80\n"),
        },
    )
    assert plan.env.pop("APPSWITCH_URL") == "http://shop.localhost"
    assert plan.env == {"A": "1", "B": "two 1\n", "C": "${A} $x", "D": "é#f", "E": "x\ny", "F": "/home/user/d"}
    assert {key: (part.command[-1], part.env.get("PORT")) for key, part in plan.parts.items()} == {
        "a": ("x\ny", None),
        "b/web": ("x $PORT", "80"),
        "b/work_er": ("y", "180"),
    }
    assert "A" not in plan.parts["b/web"].env


def test_every_option_of_run_and_the_order_of_variables(load, tmp_path):
    text = """
        [env]
        B = "file"
        C = "file"
        [Api]
        run = ["x", 1]
        dir = "api"
        env = { C = "part", D = true }
        tags = ["tier=1"]
        balance = "Hash"
        weight = 3
        health = "tcp"
        health_timeout = 1.5
        wait-for = "db:1"
        expose = ["127.0.0.1:8080:80"]
        egress = "deny"
        transport = "tcp"
        hostname = "box"
        [cache]
        run = "x"
        ip = "10.1.2.3"
    """
    api, cache = load(text, "copy", **{".env": "A=env\nB=env", "api/x": ""}).parts.values()
    assert (api.command, api.folder) == (["x", "1"], str(tmp_path / "shop/api"))
    assert api.env == {"A": "env", "B": "file", "C": "part", "D": "true", "APPSWITCH_URL": "http://copy.localhost"}
    assert {"--tag=tier=1", "--balance=hash", "--weight=3", "--health-timeout=1.5", "--egress=deny"} < {
        *api.options.arguments()
    }
    assert {"--name=copy", "--hostname=box.copy", "--expose=127.0.0.1:8080:80", "--wait-for=db:1"} < {
        *api.options.arguments()
    }
    assert (api.ports, api.links["cache"], api.links["shop"]) == ([80], "cache.copy", "copy")
    assert (cache.label, "--ip=10.1.2.3" in cache.options.arguments()) == ("cache.copy/cache", True)


def test_only_plain_commands_run_without_a_shell():
    assert shell_command(" npm run dev -- --port=1 ") == ["npm", "run", "dev", "--", "--port=1"]
    for text in ("A=1 x", "exec x", "x $A", "x *", "x ~", "x #y", "x\ny", "x 'y'", ". ./env", "x>y"):
        assert shell_command(text) == ["/bin/sh", "-c", text]


def _worktree(common: Path, path: Path, identifier: str) -> Path:
    (common / "worktrees" / identifier).mkdir(parents=True)
    (common / "worktrees" / identifier / "commondir").write_text("../..\n")
    path.mkdir(parents=True)
    (path / ".git").write_text(f"gitdir: {common}/worktrees/{identifier}\n")
    return path


def test_names_of_folders_and_worktrees(tmp_path):
    main = tmp_path / "My Shop.v2"
    (main / ".git/modules/lib").mkdir(parents=True)
    nested = _worktree(main / ".git", main / ".worktrees/fix", "fix")
    (nested / "lib").mkdir()
    (nested / "lib/.git").write_text(f"gitdir: {main}/.git/modules/lib\n")
    assert loader.checkout(main) == ("my-shop-v2", "")
    assert loader.checkout(nested) == ("my-shop-v2", "fix")
    assert loader.checkout(nested / "lib") == ("lib", "fix")
    assert loader.checkout(_worktree(main / ".git", tmp_path / "other/fix", "fix1")) == ("my-shop-v2", "fix1")
    assert loader.checkout(_worktree(tmp_path / "bare.git", tmp_path / "main", "main")) == ("bare", "main")
    assert loader.checkout(tmp_path / "2024").name == "app-2024"
    (main / "app.toml").touch()
    (tmp_path / "app.toml").touch()
    (main / "docs").mkdir()
    assert loader.find_file(main / "docs") == main / "app.toml"
    assert loader.find_file(nested) is loader.find_file(tmp_path / "other") is None
    if os.geteuid() == 0:
        os.chown(main / "app.toml", 4711, 4711)
        assert loader.find_file(main / "docs") is None


@given(st.dictionaries(st.sampled_from("abcdef"), st.lists(st.sampled_from("abcdef"), max_size=2), min_size=1))
def test_a_plan_has_each_part_after_its_needs_or_is_refused(graph):
    text = "".join(f'[{name}]\nrun = "x"\nneeds = {needs}\n' for name, needs in graph.items())
    source = planner.Source(app_toml.parse("app.toml", text), "shop", "/", {}, {}, {})
    is_valid = all(name not in needed(graph, [name]) and {*graph[name]} <= graph.keys() for name in graph)
    order = None
    with contextlib.suppress(FileError):
        order = list(planner.Planner(source, "/app.toml", "shop").plan().parts)
    assert (order is not None) == is_valid
    assert not order or all(order.index(need) < order.index(name) for name in graph for need in graph[name])
