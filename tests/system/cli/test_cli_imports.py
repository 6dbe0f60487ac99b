"""Commands start at once, because they import only what they use."""

import os
import subprocess
import sys
from pathlib import Path

import cli_reference
import pytest

from appswitch.cli import lazy_imports
from appswitch.cli.commands import load
from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import catalog, help
from support import modes

PROGRAM = Path(__file__).with_name("src") / "loaded_modules.py"
#: All other packages belong to the switch.
CLIENT_PACKAGES = {"__main__", "cli", "control", "launch", "linux", "model", "util"}
#: So do these parts of them.
NOT_FOR_CLIENTS = ("cli.ui", "control.channel", "util.formats", "util.limits")


def loaded_by(*lines, run_dir, stdout=subprocess.DEVNULL):
    command, env = [sys.executable, "-B", PROGRAM, *lines], {"APPSWITCH_RUN_DIR": str(run_dir)}
    done = subprocess.run(command, env=env, stdout=stdout, stderr=subprocess.PIPE, text=True)
    assert done.returncode == 0, done.stderr
    return set(done.stderr.split())


def of_the_switch(modules):
    own = {name.removeprefix("appswitch.") for name in modules if name.startswith("appswitch.")}
    return {name for name in own if name.partition(".")[0] not in CLIENT_PACKAGES or name.startswith(NOT_FOR_CLIENTS)}


@pytest.mark.parametrize("form", ["{} --help", "{} -h", "help {}", "completion --words -- {} -"])
def test_help_and_options_load_no_part_of_the_switch(form, tmp_path):
    loaded = loaded_by("--help", *(form.format(topic.name) for topic in help.topics(COMMANDS)), run_dir=tmp_path)
    assert not of_the_switch(loaded)
    assert not loaded & {"lmdb", "ctypes", "dataclasses", "appswitch.cli.commands.ps"}


def test_the_completion_of_arguments_loads_only_the_names_of_engines(tmp_path):
    loaded = loaded_by(*(f"completion --words -- {topic.name} " for topic in help.topics(COMMANDS)), run_dir=tmp_path)
    assert all("features.containers.engines.settings".startswith(name) for name in of_the_switch(loaded))


def test_the_version_loads_no_worker(tmp_path):
    assert not of_the_switch(loaded_by("--version", run_dir=tmp_path))
    master, slave = os.openpty()
    with open(master, "rb"), open(slave, "wb") as terminal:  # there, it also says whether the core loads
        loaded = loaded_by("--version", run_dir=tmp_path, stdout=terminal)
    assert of_the_switch(loaded) - {"trap._core"} == {"trap", "trap.core"}


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_up_loads_no_second_switch(switch):
    loaded = loaded_by("up", run_dir=switch.run_dir)
    assert "appswitch.cli.settings.already_up" in loaded
    assert not loaded & {"lmdb", "appswitch.assembly", "appswitch.relay", "appswitch.switch.supervisor"}


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_piped_tables_load_no_rich(switch):
    assert "rich" not in loaded_by("ps", "status --all", "services", "flows", "config show", run_dir=switch.run_dir)


@pytest.mark.security
def test_whatever_may_start_a_switch_a_runner_or_a_program_imports_eagerly():
    starters = ("run", "up", "daemon", "doctor", "forward", "kubernetes")
    only_print = ("ps", "logs", "config", "env")
    lines = [*starters, *(f"app {name}" for name in load("app").subcommands if name not in only_print)]
    lines += ["run ps", "run server --help", "run -- -h", "app run server -h", "app exec web sh -h", "app --as ps up"]
    assert [line for line in lines if lazy_imports.are_safe(line.split())] == []
    program = PROGRAM.with_stem("import_mode")
    for line, expected in (("up", "normal"), ("ps", "all")):
        assert subprocess.check_output([sys.executable, program, line], text=True).split() == [expected]


@pytest.mark.security
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_lazy_command_imports_nothing_while_it_follows_a_link_as_its_owner(public):
    target, link = public / "lazy-settings.toml", public / "lazy-link.toml"
    target.write_text('log-level = "debug"\n')
    link.symlink_to(target)
    os.lchown(link, 65534, 65534)
    command = [sys.executable, PROGRAM.with_stem("imports_as_another_user"), "config", "show", "--config", link]
    done = subprocess.run(command, env={}, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    assert "debug" in done.stdout


def test_the_catalog_describes_each_command():
    assert Path(catalog.PATH).read_text() == cli_reference.catalog_text(), "run `make generate`"
    for topic in help.topics(COMMANDS):
        name, *rest = topic.name.split()
        assert help.help_text(catalog.describe(name).help_topic(rest)) == help.help_text(topic)
