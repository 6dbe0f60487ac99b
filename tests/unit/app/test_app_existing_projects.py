"""The files of existing projects: which are used, what they mean, and the warnings about them."""

import os
import threading
from pathlib import Path

import pytest

from appswitch.app import servers
from appswitch.app.file import dotenv, loader, reading
from appswitch.app.file.document import FileError
from appswitch.app.parts.readiness import ObservedListener
from appswitch.control.errors import SwitchError

PART = '[a]\nrun = "x"\n'


class Project:
    def __init__(self, folder):
        self.folder, self.warnings = folder, []

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def load(self, files=None, name=None, env_files=None):
        self.write(files or {})
        self.warnings.clear()
        chosen = env_files and [self.folder / each for each in env_files]
        options = loader.LoadOptions(chosen, self.warnings.append, self.warnings.append)
        return loader.load(loader.find_file(self.folder), name, {"HOME": "/home/user"}, options)


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "shop/.git").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "shop")
    return Project(tmp_path / "shop")


def values(plan, name):
    return {key: part.env.get(name) for key, part in plan.parts.items()}


def test_a_procfile_for_development_is_the_last_choice_and_is_named(shop):
    root, web = shop.folder, shop.folder / "web"
    shop.write({"web/Procfile.dev": "web: x"})
    assert loader.find_file(web) == loader.locate(web) == web / "Procfile.dev"
    assert loader.unused_file_message(web / "Procfile.dev", web) is None
    shop.write({"Procfile": "web: x"})
    assert loader.find_file(web) == root / "Procfile"
    assert loader.unused_file_message(root / "Procfile", root) is None
    assert loader.unused_file_message(root / "Procfile", web).endswith("add --file web/Procfile.dev")
    shop.write({".foreman": "procfile: Procfile.local", "Procfile.local": "web: x"})
    assert loader.find_file(root) == root / "Procfile.local"
    shop.write({"app.toml": PART})
    assert loader.find_file(root) == root / "app.toml"


@pytest.mark.parametrize("line", ['export PORT="${PORT:-3000}"', "PORT=3000 foreman start", "foreman start -p 3000"])
def test_the_port_of_bin_dev_is_named(shop, line):
    shop.load({"Procfile.dev": "web: x", "bin/dev": f"#!/bin/sh\n# not PORT=4000\n{line}\n"})
    [warning] = shop.warnings
    assert "set PORT=3000, or write port: 3000 into .foreman" in warning
    assert values(shop.load({".foreman": "port: 3000"}), "PORT") == {"web": "3000"}
    assert not shop.warnings


@pytest.mark.parametrize("name", ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"])
def test_a_compose_file_gets_a_pointer_to_containers(shop, name):
    shop.write({name: "include: [other.yaml]", "stack.yml": "services:\n  web: {}"})
    assert loader.find_file(shop.folder) is None
    assert f"only {name}, and" in loader.missing_file_message(shop.folder)
    for file in (name, "stack.yml"):
        with pytest.raises(SwitchError, match=r"is a Compose file, .*docs/guides/compose\.md"):
            loader.load(Path(file), None, {})


def test_a_procfile_has_foremans_variables_and_options(shop):
    plan = shop.load({"Procfile": "// old\nrelease: x\nweb: x\ncss:\njob: x\nmail: x", ".env": "PORT=4000"})
    assert shop.warnings == ["Procfile:1: lines 1, 4 are skipped: expected NAME: COMMAND, such as web: npm start"]
    assert values(plan, "PORT") == {"release": "4000", "web": "4000", "job": "4100", "mail": "4200"}
    options = "---\nport: 3000 # Rails\nenv: 'a,b'\nformation: all=1, job=0,mail=2,release=0\ncolor: true\nroot: x"
    plan = shop.load({".foreman": options, "a": "A=1\nB=1", "b": "B=2${A}"})
    assert (values(plan, "PORT"), plan.env["B"]) == ({"web": "3000", "mail": "3200"}, "21")
    assert (plan.parts["mail"].instances, plan.parts["mail"].variables(2)["PS"]) == (2, "mail.2")
    assert shop.warnings[0].startswith(".foreman:6: this line is skipped")
    for text, words in (("port: x", "port takes"), ("formation: web", "NAME=COUNT"), ("formation: x=1", "none of")):
        with pytest.raises(FileError, match=words):
            shop.load({".foreman": text})


def test_a_procfiles_databases_start_before_release_and_the_others_after_it(shop):
    text = "web: redis-server & x\nrelease: x\njob: x\ndb: bin/start\ncache: exec redis-server\nmysql: x"
    parts = shop.load({"Procfile": text, ".foreman": "formation: all=1,mysql=0"}).parts
    needs = {key: list(part.needs) for key, part in parts.items()}
    assert needs == {"db": [], "cache": [], "release": ["db", "cache"], "web": ["release"], "job": ["release"]}
    assert parts["db"].ready == parts["job"].ready  # one that never listens does not block `release`


def test_lines_of_a_dotenv_are_read_or_skipped_with_a_warning():
    warnings = []
    text = 'A: secret\n\nK="{"a":1}"\nsource secret\nB="secret\nC=1\nD="x"\nsecret\nP=p${secret}w\nQ=${N:-}\n'
    variables = dotenv.parse(".env", text, {}, warnings.append)
    assert variables == {"K": '{"a":1}', "B": '"secret', "C": "1", "D": "x", "P": "pw", "Q": ""}
    assert [warning.split(",")[0] for warning in warnings] == [
        ".env:1: lines 1",
        ".env:5: a quote is not closed",
        ".env:9: a ${NAME} in P is not set",
    ]
    assert "lines 1, 4, 8 are skipped" in warnings[0]
    assert "secret" not in str(warnings)
    for text, words in (("A=xxxxxxxx\n" + "A=${A}${A}${A}${A}\n" * 40, "longer than"), ("a b\n" * 201, "over 200")):
        with pytest.raises(FileError, match=words):
            dotenv.parse(".env", text, {}, warnings.append)


def test_env_files_are_chosen_by_the_part_the_file_or_the_option(shop):
    text = f'env-file = ["one", "two", ".env.local"]\n{PART}[b]\nrun = "x"\nenv-file = "none"\n[c]\napp = "c"'
    files = {"app.toml": text, ".env": "A=0", "one": "A=1", "two": "A=${A}2", "c/Procfile.dev": "d: x", "c/.env": "A=c"}
    assert values(shop.load(files), "A") == {"a": "12", "b": None, "c/d": "c"}
    assert values(shop.load(env_files=["one"]), "A") == {"a": "1", "b": "1", "c/d": "c"}
    for nothing in ([], ["/dev/null"]):
        assert values(shop.load(env_files=nothing), "A") == {"a": None, "b": None, "c/d": "c"}
    assert shop.warnings == []


def test_hidden_local_values_are_named(shop):
    text = PART + 'dir = "web"\nenv.SET = "x"'
    shared, local = "API=0\nSAME=0\nSET=0\nWEB=0", "API=secret\nSAME=0\nSET=1\nOWN=1\nnot valid"
    shop.load({"app.toml": text, ".env": shared, ".env.local": local, "web/.env.local": "WEB=1"})
    [warning] = shop.warnings
    assert "hides API of .env.local and WEB of web/.env.local: give `--env-file .env --env-file .env.local" in warning
    assert "secret" not in warning
    shop.write({".env.local": "API=1"})
    assert shop.load(env_files=[".env", ".env.local", "web/.env.local"]).env["API"] == "1"
    assert shop.warnings == []


def test_a_fifo_is_read_once_and_not_awaited_forever(shop, monkeypatch):
    os.mkfifo(shop.folder / ".env")
    writer = threading.Thread(target=(shop.folder / ".env").write_text, args=["PORT=81\n" + "#\n" * 100])
    writer.start()
    files = {"app.toml": '[a]\napp = "Procfile"\n[b]\napp = "Procfile"', "Procfile": "web: x"}
    assert values(shop.load(files), "PORT") == {"a/web": "81", "b/web": "81"}
    writer.join()
    monkeypatch.setattr(reading, "FIFO_TIMEOUT", 0.05)
    with pytest.raises(SwitchError, match=r"is a FIFO, .* --env-file none"):
        shop.load()
    assert loader.default_name(shop.folder / "app.toml") == "shop"


def test_a_worktree_without_the_main_checkouts_dotenv_says_so(shop, tmp_path):
    shop.write({".git/worktrees/fix/commondir": "../..", ".env": "A=1"})
    fix = Project(tmp_path / "fix")
    fix.load({".git": f"gitdir: {shop.folder}/.git/worktrees/fix", "app.toml": PART})
    [warning] = fix.warnings
    assert f"lacks the main checkout's .env: copy or link what it needs, as with `ln -s {shop.folder}/.env" in warning
    for files, env_files in (({}, []), ({".env": ""}, None)):
        fix.load(files, env_files=env_files)
        assert fix.warnings == []


def test_the_copys_name_and_link_expand(shop):
    text = """
        env.A = "${APPSWITCH_APP} ${HOME} $APPSWITCH_APP"
        [api]
        run = "x"
        open = 8000
        dir = "data/${APPSWITCH_APP}"
        env.B = "${APPSWITCH_URL}/"
        [web]
        run = "x"
        open = "3000:80"
        [pay]
        app = "pay"
    """
    files = {"app.toml": text, ".env": "C=${APPSWITCH_URL}\nD='${APPSWITCH_APP}'", "pay/Procfile": "web: x"}
    plan = shop.load(files | {"pay/.env": "PORT=81\nC=${APPSWITCH_APP} ${APPSWITCH_URL}"}, "fix.shop")
    api, link = plan.parts["api"], "http://fix-shop.localhost:3000"
    assert [api.env[key] for key in "ABCD"] == ["fix.shop ${HOME} $APPSWITCH_APP", f"{link}/", link, "${APPSWITCH_APP}"]
    assert (api.folder, api.env["APPSWITCH_URL"]) == (str(shop.folder / "data/fix.shop"), link)
    assert plan.parts["pay/web"].env["C"] == "pay.fix.shop http://pay-fix-shop.localhost:81"
    assert shop.warnings == []
    assert shop.load({".env": "APPSWITCH_URL=mine\nC=${APPSWITCH_URL}"}).env["C"] == "mine"
    before, after = (shop.load({".env": "", "app.toml": PART + more}) for more in ("", '[b]\nrun = "x"\nopen = 81'))
    assert before.parts["a"].runs_like(after.parts["a"])


@pytest.mark.parametrize(
    ("command", "port"),
    [
        ("bin/rails server -p 3000 -b 0.0.0.0", 3000),
        ("env PORT=3001 bundle exec puma", 3001),
        ("python manage.py runserver 127.0.0.1:8000", 8000),
        ("gunicorn -b 127.0.0.1:$PORT app", 5100),
        ("bin/rails server -p ${PORT:-3000}", 5100),
    ],
)
def test_the_link_of_a_procfile_has_the_port_that_the_command_names(shop, command, port):
    assert shop.load({"Procfile": f"css: x\nweb: {command}"}).env["APPSWITCH_URL"] == f"http://shop.localhost:{port}"


def test_which_ports_of_a_procfile_get_a_link(shop):
    procfile = """
        cache: mkdir -p tmp && exec /usr/bin/redis-server --port $PORT
        db: bin/start
        worker: celery worker -b redis://localhost --queue postgres
        backend: bin/rails s -p 3000
    """
    plan = shop.load({"Procfile": procfile})
    assert [key for key, part in plan.parts.items() if servers.opens_ports(part)] == ["worker", "backend"]
    listeners = [ObservedListener("", "", "", 1, port, "tcp", "up", False) for port in (3000, 5173, 5432, 9229, 40000)]
    assert servers.web_ports(listeners, plan.parts["backend"]) == [3000, 5173]
    assert plan.env["APPSWITCH_URL"] == "http://shop.localhost:3000"
