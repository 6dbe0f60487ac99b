"""Which of the main folder's files `.worktreeinclude` selects."""

import subprocess

import pytest

from appswitch.app.copy import included_files
from support.needs import need


@pytest.mark.parametrize("unrelated", ["", "config/*\n", "*/absent\n", "# not from venv/lib\n", "!x/lib\n"])
def test_a_pattern_reaches_into_an_ignored_folder_only_if_it_names_that(tmp_path, unrelated):
    subprocess.run([need("git"), "init", "-q", tmp_path], check=True)
    files = {
        ".gitignore": "local.py\nnode_modules/\nsecrets/\n/data\n",
        ".worktreeinclude": f"{unrelated}local.py\nsecrets/\ndata/**/*.db\n",
        ".venv/.gitignore": "*\n",
    }
    wanted = ["data/a/b.db", "secrets/deep/key", "site/local.py"]
    files |= dict.fromkeys([*wanted, ".venv/lib/local.py", "node_modules/x/local.py", "data/log"], "")
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert sorted(included_files.listed(tmp_path)) == wanted


@pytest.mark.parametrize("everything", ["*", "/*", "**", "**/*"])
def test_a_pattern_for_everything_names_each_folder(tmp_path, everything):
    subprocess.run([need("git"), "init", "-q", tmp_path], check=True)
    (tmp_path / "secrets").mkdir()
    for name, text in {".gitignore": "secrets/\n", ".worktreeinclude": everything, "secrets/key": ""}.items():
        (tmp_path / name).write_text(text)
    assert included_files.listed(tmp_path) == ["secrets/key"]
