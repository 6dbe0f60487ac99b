"""How the core is built, and what users are told when it is not there."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import build_core
import pytest

from support import modes
from system.core import fuzz

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

ROOT = Path(__file__).parents[3]


def test_a_wheel_gives_the_core_the_name_that_every_supported_python_imports():
    ask = "import distutils.core; print(distutils.core.run_setup('setup.py', stop_after='config')"
    ask += ".get_command_obj('build_ext').get_ext_filename('appswitch.trap._core'))"
    name = subprocess.check_output([sys.executable, "-c", f"import setuptools; {ask}"], cwd=ROOT, text=True)
    assert name.strip() == "appswitch/trap/_core.abi3.so"


@pytest.mark.security
def test_made_up_calls_and_damaged_headers_under_sanitizers():
    assert fuzz.under_sanitizers(0, 1) == 0


@pytest.mark.security
def test_datagrams_fare_alike_with_and_without_the_fast_paths_under_sanitizers():
    assert fuzz.under_sanitizers(0, 1, "fuzz_datagrams") == 0


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
@pytest.mark.parametrize(("without", "reason"), [("", None), ("core", "APPSWITCH_WITHOUT names core")])
def test_status_and_version_show_which_core_runs(new_switch, actor_on, without, reason):
    switch = new_switch(env={"APPSWITCH_WITHOUT": without})
    switch.up()
    program = actor_on(switch, "web")
    program("greet(listen(80), 'hello')")
    assert program("hear('web', 80)") == "hello"
    status = switch.ask("status")
    assert status["core"] == {"compiled": not reason, "reason": reason}
    assert (status["counters"]["core_calls"] > 0) == (not reason)
    words = f"Python.*{reason}" if reason else "compiled"
    assert re.search(f"^core +{words}", switch.cli("status"), re.MULTILINE)
    version = switch.control("version", status=0)
    assert re.fullmatch(r"appswitch \S+\n", version.stdout)
    assert switch.cli("version", "-o", "json")["core"] == status["core"]
    ours, terminal = os.openpty()
    with open(ours) as screen, open(terminal, "w") as output:
        subprocess.run(version.args, env=switch.environment(), stdout=output, check=True)
        assert screen.readline() == version.stdout
        assert re.match(f"core: {words}", screen.readline())


@pytest.mark.extended
def test_an_old_damaged_or_missing_core_is_reported(tmp_path):
    for name in ("src", "native"):
        shutil.copytree(ROOT / name, tmp_path / name)
    built = tmp_path / "src/appswitch/trap" / build_core.FILE_NAME

    def said(*words, **env):
        env = os.environ | {"PYTHONPATH": str(tmp_path / "src"), "APPSWITCH_DEBUG_PYTHON": "1"} | env
        return subprocess.check_output(words, env=env, stderr=subprocess.STDOUT, text=True)

    version = Path(sys.executable).with_name("appswitch"), "version", "-o", "json"
    assert '"compiled": true' in said(*version)
    (tmp_path / "native/core/loop.c").write_text("/* another version */")
    assert "its sources have changed since it was built: run `make venv`" in said(*version)
    built.write_text("damaged")
    assert "it cannot be loaded" in said(*version)
    built.unlink()
    assert "takes a C compiler" in said(sys.executable, build_core.__file__, CC="no-such-compiler")
    assert "the compiler failed" in said(sys.executable, build_core.__file__, CC="false")
    assert "it was not built: install a C compiler" in said(*version)
    place = {"APPSWITCH_RUN_DIR": str(tmp_path / "run"), "HOME": str(tmp_path), "XDG_STATE_HOME": str(tmp_path)}
    try:
        assert "slower without the compiled core; it was not built" in said(version[0], "run", "--", "true", **place)
    finally:
        said(version[0], "down", "--force", **place)
