"""The layout of a sandbox, and the settings of git that it reads."""

import random

import pytest

from appswitch.model.sandbox import git_config, layout
from appswitch.model.sandbox.layout import FIXED, HIDDEN, PRIVATE, READ, WRITE, SandboxLayout
from appswitch.model.sandbox.request import SandboxError

pytestmark = pytest.mark.security


def random_path(rng):
    return "".join("/" + rng.choice(["a", "b", "a-b", "a b"]) for _ in range(rng.randint(1, 4)))


@pytest.mark.parametrize("seed", range(20))
def test_the_mounts_give_each_path_its_access_and_no_protected_path_can_be_moved(seed):
    rng = random.Random(seed)
    wanted = SandboxLayout()
    for _ in range(25):
        wanted.grant(random_path(rng), rng.choice([READ, WRITE, WRITE, PRIVATE, HIDDEN]))
    mounted = SandboxLayout()
    mounted.entries = wanted.mounts()
    for path in (random_path(rng) for _ in range(200)):
        assert (mounted.is_writable(path), mounted.is_visible(path)) == (
            wanted.is_writable(path),
            wanted.is_visible(path),
        )
    order = list(mounted.entries)
    for path in order:
        parent = path.rpartition("/")[0]
        assert not mounted.is_writable(parent) or parent in mounted.entries
        assert not any(layout.contains(later, path) for later in order[order.index(path) + 1 :])
    assert layout.decode(layout.encode(mounted.entries)) == mounted.entries


def test_automatic_entries_yield_to_the_user_and_to_private_folders():
    planned = SandboxLayout()
    planned.grant("/home/u/project", WRITE)
    planned.grant("/home/u/project/.git/hooks", WRITE)
    planned.grant("/home/u/.nvm", HIDDEN)
    planned.make_private("/home/u")
    for path in ("/home", "/home/u", "/home/u/.nvm/bin", "/home/u/project/bin", "/home/u/bin"):
        planned.offer(path)
    for path in ("/home/u/project/.git/hooks", "/home/u/project/.git/config", "/home/u/elsewhere"):
        planned.protect(path)
    assert planned.mounts() == {
        "/home/u": PRIVATE,
        "/home/u/bin": READ,
        "/home/u/project": WRITE,
        "/home/u/project/.git": FIXED,
        "/home/u/project/.git/config": READ,
    }


def test_too_many_paths_are_refused():
    planned = SandboxLayout()
    for number in range(layout.MAX_ENTRIES + 1):
        planned.grant(f"/data/{number}", READ)
    with pytest.raises(SandboxError, match="at most 2,000 paths"):
        planned.mounts()


def test_malformed_entries_from_a_client_are_left_out():
    assert layout.decode(b"read:relative\0other:/a\0\xff\0read:/a:b\0") == {"/a:b": READ}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("\ufeff[Core]\r\n\tHooksPath = my hooks  \r\n", ["my hooks"]),
        ('[core] hookspath = " a;b" ; comment', [" a;b"]),
        ("[core]\nhookspath = long\\\nname # comment\n#hookspath = no\nhookspath", ["longname"]),
        ('[includeIf "gitdir:~/[a-z]/"]\npath = ~/.work\n[other]\npath = no', ["~/.work"]),
    ],
)
def test_git_settings_are_read_as_git_reads_them(text, expected):
    assert git_config.values(text, "core.hookspath", "includeif.path") == expected
