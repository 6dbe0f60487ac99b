"""A sandbox gets its own hooks from pre-commit's cache, which is imitated here, and nothing of other projects."""

import contextlib
import sqlite3

import pytest

from support.needs import need

pytestmark = pytest.mark.slow

CONFIGURATION = """
repos:
- repo: "https://git.test/lint"
  hooks: [{id: lint, additional_dependencies: ['plugin>=1,<2']}]
"""
USED = ["https://git.test/lint", "https://git.test/lint:plugin>=1,<2"]
UNUSED = ["https://git.test/lint-secret", "https://me:secret@git.test/lint", "https://git.test/lint:secret"]


@pytest.fixture(autouse=True)
def repository(laptop):
    laptop.native(f"{need('git')} init -q")
    laptop.script(laptop.project / ".git/hooks/pre-push", "# pre-commit.com --config=checks.yaml --hook-type=pre-push")
    laptop.file(laptop.project / "checks.yaml", CONFIGURATION)


def fill(laptop, cache):
    laptop.file(cache / "patch1-1", "secret")
    with contextlib.closing(sqlite3.connect(cache / "db.db")) as database, database:
        database.execute("CREATE TABLE repos (repo, ref, path)")
        for number, key in enumerate(USED + UNUSED):
            folder = laptop.file(cache / f"repo{number}/hook", f"{key}\n").parent
            database.execute("INSERT INTO repos VALUES (?, 'v1', ?)", (key, str(folder)))
        outside = laptop.link(cache / "repo-link", laptop.secret.parent)
        database.execute("INSERT INTO repos VALUES (?, 'v2', ?)", (USED[0], str(outside)))


@pytest.mark.parametrize("is_moved", [False, True])
def test_the_cache_is_private_and_has_only_this_projects_hooks(laptop, is_moved):
    cache = laptop.home / ("moved" if is_moved else ".cache/pre-commit")
    fill(laptop, cache)
    script = """
        cd ${PRE_COMMIT_HOME:-~/.cache/pre-commit}
        cat repo*/hook
        touch patch2-2 db.db
        test ! -w repo0/hook
        cp db.db $OLDPWD
        ! grep -Rs secret ~
    """
    assert laptop.run(script, env={"PRE_COMMIT_HOME": str(cache)} if is_moved else {}).stdout.split() == USED
    assert not (cache / "patch2-2").exists()
    with contextlib.closing(sqlite3.connect(laptop.project / "db.db")) as database:
        assert [key for (key,) in database.execute("SELECT repo FROM repos")] == USED


def test_a_lasting_home_gets_the_hooks_at_each_start(laptop):
    fill(laptop, laptop.home / ".cache/pre-commit")
    for _ in range(2):
        assert laptop.run("cat ~/.cache/pre-commit/repo*/hook", "--home", laptop.top / "lasting").stdout.split() == USED


def test_a_damaged_database_counts_as_an_empty_cache(laptop):
    laptop.file(laptop.home / ".cache/pre-commit/db.db", "damaged")
    assert laptop.run("test ! -e ~/.cache/pre-commit").stderr == ""
