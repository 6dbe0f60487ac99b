"""Which record a folder's copy has, what it owns, and whether its worktree was removed."""

import os
import shutil
from pathlib import Path

import pytest

from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.sandbox.store import Confinement, ConfinementStore
from appswitch.app.store import checkouts
from appswitch.app.store.checkouts import Fate
from appswitch.app.store.registry import CopyRegistry
from appswitch.app.store.settings import RepositorySettings
from appswitch.linux import folder_id

pytestmark = pytest.mark.security


class Disk:
    """Repositories in git's layout, and the state home of their user."""

    def __init__(self, base):
        self.base, self.home = base, str(base / "state")

    def repository(self, name="shop"):
        (self.base / name / ".git").mkdir(parents=True)
        return self.base / name

    def worktree(self, repository="shop", name="fix"):
        root, git_dir = self.base / f"{repository}-trees" / name, self.base / repository / ".git/worktrees" / name
        for folder in (git_dir, root):
            folder.mkdir(parents=True)
        (root / ".git").write_text(f"gitdir: {git_dir}\n")
        (git_dir / "gitdir").write_text(f"{root}/.git\n")
        (git_dir / "commondir").write_text("../..\n")
        return root

    def up(self, folder, as_name="", *, is_confined=False):
        """Return the record of a folder's start command, as a new command finds it."""
        registry = CopyRegistry([self.home])
        record = registry.register(folder / "(command)", as_name or "shop", as_name, self.home, is_confined=is_confined)
        return record if is_confined else registry.use_docker(record, "/engine")

    def confine(self, folder):
        ConfinementStore([self.home]).write(Confinement(SandboxSettings(str(folder))))

    def settings(self, folder):
        return RepositorySettings(folder, [self.home], lambda: CopyRegistry([self.home]).former_repositories(folder))

    def fate(self):
        [record] = CopyRegistry([self.home]).records
        return checkouts.fate_of(record.checkout)


@pytest.fixture
def disk(tmp_path):
    return Disk(tmp_path.resolve())


def owned(record):
    return record.id, record.docker_owner, record.browser


def move_to_another_file_system(folder, target):
    shutil.copytree(folder, target)
    shutil.rmtree(folder)
    return target


def test_users_repositories_folders_and_names_never_share_anything(disk, monkeypatch):
    first, second = disk.worktree(), disk.worktree("blog")
    (first / "api").mkdir()
    records = [disk.up(first), disk.up(second), disk.up(first / "api"), disk.up(first, "fix")]
    assert [len(set(column)) for column in zip(*map(owned, records), strict=True)] == [len(records)] * 3
    monkeypatch.setattr(os, "geteuid", lambda: 4242)
    assert disk.up(first).docker_owner not in [record.docker_owner for record in records]


@pytest.mark.parametrize("move", [Path.rename, move_to_another_file_system])
def test_a_moved_repository_keeps_what_it_owns_and_its_settings(disk, move):
    shop = disk.repository()
    before = disk.up(shop)
    disk.settings(shop).update(lambda values: values._replace(host_ports=(5432,)))
    store = move(shop, disk.base / "store")
    disk.settings(store).update()
    assert owned(disk.up(store)) == owned(before)
    assert disk.settings(store).read().host_ports == (5432,)

    assert disk.settings(disk.repository()).read().host_ports == ()
    assert set(owned(disk.up(shop))).isdisjoint(owned(before))


def test_a_new_folder_does_not_get_the_data_of_one_that_has_moved_away(disk):
    (api := disk.worktree() / "api").mkdir()
    before = disk.up(api)
    moved = disk.up(api.rename(api.with_name("server")))
    api.mkdir()
    # Without a handle, a folder is known only by its place in the checkout.
    assert (owned(moved) == owned(before)) == bool(folder_id.of(api).handle)
    assert set(owned(disk.up(api))).isdisjoint(owned(moved))


def test_a_duplicated_repository_is_another_copy(disk):
    original = disk.up(shop := disk.repository())
    assert set(owned(disk.up(shutil.copytree(shop, disk.base / "twin")))).isdisjoint(owned(original))
    assert owned(disk.up(shop)) == owned(original)


def test_a_worktree_that_is_made_again_is_another_copy(disk):
    before = disk.up(fix := disk.worktree())
    shutil.rmtree(fix)
    shutil.rmtree(before.checkout.git_dir)
    after = disk.up(disk.worktree())
    assert (after.id != before.id, after.docker_owner != before.docker_owner) == (True, True)


def test_a_sandbox_gets_no_record_by_a_token(disk):
    victim = disk.up(shop := disk.repository())
    agent = move_to_another_file_system(shop, disk.base / "agent")  # it has the token of a copy that is gone
    disk.confine(agent)
    assert disk.up(agent, is_confined=True).id != victim.id


def test_a_token_finds_no_record_of_a_sandbox(disk):
    disk.up(agent := disk.repository("agent"))
    disk.confine(agent)
    confined = disk.up(agent, is_confined=True)
    assert disk.up(move_to_another_file_system(agent, disk.base / "shop")).id != confined.id


def test_a_worktree_counts_as_removed_only_when_its_repository_has_dropped_it(disk):
    root = disk.worktree()
    git_dir = Path(disk.up(root).checkout.git_dir)
    assert disk.fate() is Fate.PRESENT
    shutil.rmtree(root)
    assert disk.fate() is Fate.FOLDER_GONE
    next(git_dir.glob("appswitch-*")).unlink()
    assert disk.fate() is Fate.PRESENT

    os.rename(disk.base / "shop", disk.base / "away")
    assert disk.fate() is Fate.REPOSITORY_GONE
    disk.repository()  # a new clone
    assert disk.fate() is Fate.REPOSITORY_GONE
    shutil.rmtree(disk.base / "shop")
    os.rename(disk.base / "away", disk.base / "shop")
    shutil.rmtree(git_dir)
    assert disk.fate() is Fate.REMOVED
    (root / ".git").mkdir(parents=True)  # only git's directory was deleted, or the folder is in use again
    assert disk.fate() is Fate.PRESENT
