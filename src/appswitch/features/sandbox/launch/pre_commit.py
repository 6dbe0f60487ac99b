"""Gives a sandbox a private cache for pre-commit, with the hooks that its projects use.

The user's cache also has the unstaged changes of every project, as `patch*` files, and the hooks of other projects,
whose URLs may contain tokens. Its database says which folder belongs to which URL.
"""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox.layout import SandboxLayout

_DATABASE = "db.db"
_MAX_DATABASE_SIZE = 64 << 20
_YAML_PUNCTUATION = str.maketrans(dict.fromkeys("\"',[]{}", " "))


def configuration(hook: str, worktree: str) -> str:
    """Return the text of the configuration that a hook uses, or "" if pre-commit has not installed that hook."""
    script = paths.read_text(hook)
    if "pre-commit.com" not in script:
        return ""
    name = script.partition("--config=")[2].partition(" --hook-type")[0].rstrip("'")
    if not name or not name.isprintable():
        name = ".pre-commit-config.yaml"
    return paths.read_text(os.path.join(worktree, name))


def add_cache(layout: SandboxLayout, path: str, configurations: str) -> None:
    """Add the folders of the cache at `path` that the configurations name, and a database of only those."""
    if (cache := paths.find(layout, path)) is None:
        return
    folders, database = _select(cache, configurations)
    if folders:
        layout.offer_copy(cache, {_DATABASE: database})
    for folder in folders:
        paths.offer(layout, folder)


def _select(cache: str, configurations: str) -> tuple[list[str], bytes]:
    """Return the folders in use and their database. Without any, pre-commit installs the hooks again."""
    if not (content := paths.read_bytes(f"{cache}/{_DATABASE}", _MAX_DATABASE_SIZE)):
        return [], b""
    try:
        import _sqlite3  # imported late and without its package, to keep the start short
    except ImportError:
        return [], b""
    if not hasattr(_sqlite3.Connection, "serialize"):  # SQLite before 3.36
        return [], b""

    original = _sqlite3.connect(":memory:")
    copy = _sqlite3.connect(":memory:", isolation_level=None)
    try:
        original.deserialize(content)
        copy.execute("CREATE TABLE repos (repo TEXT, ref TEXT, path TEXT, PRIMARY KEY (repo, ref))")
        copy.execute("CREATE TABLE configs (path TEXT PRIMARY KEY)")
        folders = []
        for key, revision, folder in original.execute("SELECT repo, ref, path FROM repos"):
            if os.path.dirname(os.path.realpath(folder)) == cache and _is_used(key, folder, configurations):
                copy.execute("INSERT INTO repos VALUES (?, ?, ?)", (key, revision, folder))
                folders.append(folder)
        return folders, copy.serialize()
    except _sqlite3.Error, TypeError, ValueError:  # the database is damaged
        return [], b""
    finally:
        original.close()
        copy.close()


def _is_used(key: str, folder: str, configurations: str) -> bool:
    """Return whether the configurations name a key of the database, which is URL or URL:DEPENDENCY,DEPENDENCY."""
    for word in configurations.translate(_YAML_PUNCTUATION).split():
        if key == word:
            return True
        if key.startswith(f"{word}:"):
            named = configurations + paths.read_text(f"{folder}/.pre-commit-hooks.yaml")
            if all(dependency in named for dependency in key[len(word) + 1 :].split(",")):
                return True
    return False
