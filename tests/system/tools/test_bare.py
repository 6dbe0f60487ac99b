"""The settings, the copy and the fallback of `make test-bare`. CI runs the target itself."""

import os
import subprocess
import sys

import pytest
from bare import settings, system

from support import filtered
from support.needs import need

pytestmark = pytest.mark.tooling

PIP = """\
:env:.index-url='https://mirror.example/simple'
download.proxy='http://other.example'
global.extra-index-url='\\nfile:///wheels\\nhttps://extra.example/simple'
global.find-links='/wheels'
global.index-url='https://overridden.example/simple'
"""


def test_only_settings_that_lead_to_package_sources_are_taken():
    outside = {"https_proxy": "http://proxy.example", "PYTHONPATH": "/elsewhere", "TOKEN": "secret"}
    variables = settings.environment(outside, settings.pip_settings(PIP))
    assert dict(variables.items() - settings.environment({}, {}).items()) == {
        "https_proxy": "http://proxy.example",
        "PIP_INDEX_URL": "https://mirror.example/simple",
        "PIP_EXTRA_INDEX_URL": "https://extra.example/simple",
    }
    proxy = 'Acquire::http::Proxy "http://proxy.example";'
    dump = f'{proxy}\nAcquire::http::Proxy-Auto-Detect "/detect";\nDPkg::Post-Invoke:: "hook";\n'
    assert settings.apt_configuration(dump).splitlines()[:-1] == [proxy]


def test_the_copy_has_uncommitted_changes_and_nothing_that_was_built(tmp_path):
    source, copy = tmp_path / "source", tmp_path / "copy"
    source.mkdir()
    for name in (".gitignore", "edited", "deleted", "built"):
        (source / name).write_text("built")
    git = [need("git"), "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for command in ("init", "add .", "commit -m first"):
        subprocess.run([*git, *command.split()], cwd=source, check=True)
    (source / "edited").write_text("edited")
    (source / "deleted").rename(source / "new")
    system.copy_checkout(source, copy)
    status = subprocess.check_output([*git, "status", "--short", "--ignored"], cwd=copy, text=True)
    assert status.splitlines() == [" D deleted", " M edited", "?? new"]


def test_without_namespaces_it_says_so_and_can_run_every_command_in_place():
    def run(*arguments):
        command = [sys.executable, "-P", filtered.__file__, "errno", "unshare", sys.executable, "-m", "bare"]
        env = os.environ | {"PYTHONPATH": str(system.CHECKOUT / "tools")}
        done = subprocess.run([*command, *arguments], env=env, capture_output=True, text=True)
        assert "A bare system cannot be made here: that needs root" in done.stderr
        return done.returncode, str(system.CHECKOUT) in done.stdout.splitlines()

    assert run("pwd -P") == (1, False)
    assert run("--or-in-place", "pwd -P") == (0, True)
    assert run("--or-in-place", "false", "pwd -P") == (1, True)
