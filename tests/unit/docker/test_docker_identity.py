"""Whose containers a copy has, whether its worktree was removed, and which engine it uses."""

import hashlib
import json
import os
import shutil

import pytest

from appswitch.app.store import identity
from appswitch.app.store.identity import Fate, GitCheckout
from appswitch.features.docker import contexts
from appswitch.features.docker.settings import DockerError


def worktree(tmp_path, repository="shop", name="fix"):
    common_dir, root = tmp_path / repository / ".git", tmp_path / f"{repository}-trees" / name
    git_dir = common_dir / "worktrees" / name
    for folder in (git_dir, root):
        folder.mkdir(parents=True)
    (root / ".git").touch()
    (git_dir / "gitdir").write_text(f"{root}/.git\n")
    return GitCheckout(root, git_dir, common_dir)


def owner(tmp_path, checkout, subfolder="", as_name=""):
    return identity.establish(checkout, checkout.root / subfolder, as_name, "name", "/engine", [f"{tmp_path}/state"])


def fate(tmp_path):
    [(record, _)] = identity.records([f"{tmp_path}/state"])
    return identity.fate_of(record)


@pytest.mark.security
def test_users_repositories_folders_and_names_never_share_a_prefix(tmp_path, monkeypatch):
    first, second = worktree(tmp_path), worktree(tmp_path, "blog")
    owners = [owner(tmp_path, first), owner(tmp_path, second), owner(tmp_path, first, "api")]
    owners.append(owner(tmp_path, first, as_name="fix"))
    assert owner(tmp_path, first._replace(root=tmp_path / "renamed")) == owners[0]
    monkeypatch.setattr(os, "geteuid", lambda: 4242)
    owners.append(owner(tmp_path, first))
    assert len(set(owners)) == len(owners)


@pytest.mark.security
def test_a_duplicated_repository_gets_another_prefix(tmp_path):
    first = worktree(tmp_path)
    original = owner(tmp_path, first)
    common_dir = shutil.copytree(first.common_dir, tmp_path / "twin/.git")
    assert owner(tmp_path, GitCheckout(first.root, common_dir / "worktrees/fix", common_dir)) != original
    assert owner(tmp_path, first) == original


@pytest.mark.security
def test_a_worktree_counts_as_removed_only_when_its_repository_has_dropped_it(tmp_path):
    checkout = worktree(tmp_path)
    owner(tmp_path, checkout)
    assert fate(tmp_path) is Fate.PRESENT
    shutil.rmtree(checkout.root)
    assert fate(tmp_path) is Fate.FOLDER_GONE
    next(checkout.git_dir.glob("appswitch-*")).unlink()
    assert fate(tmp_path) is Fate.PRESENT

    os.rename(tmp_path / "shop", tmp_path / "away")
    assert fate(tmp_path) is Fate.REPOSITORY_GONE
    checkout.common_dir.mkdir(parents=True)  # a new clone
    assert fate(tmp_path) is Fate.REPOSITORY_GONE
    shutil.rmtree(tmp_path / "shop")
    os.rename(tmp_path / "away", tmp_path / "shop")
    shutil.rmtree(checkout.git_dir)
    assert fate(tmp_path) is Fate.REMOVED
    (checkout.root / ".git").mkdir(parents=True)  # only git's directory was deleted, or the folder is in use again
    assert fate(tmp_path) is Fate.PRESENT


def test_the_engine_is_found_as_by_the_docker_command(tmp_path):
    environ = {"HOME": str(tmp_path)}
    assert contexts.find_engine(environ) == "/var/run/docker.sock"
    for name, host in (("near", "unix:///near.sock"), ("far", "ssh://ann:secret@far")):
        folder = tmp_path / ".docker/contexts/meta" / hashlib.sha256(name.encode()).hexdigest()
        folder.mkdir(parents=True)
        (folder / "meta.json").write_text(json.dumps({"Endpoints": {"docker": {"Host": host}}}))
    (tmp_path / ".docker/config.json").write_text('{"currentContext": "near"}')
    assert contexts.find_engine(environ) == "/near.sock"
    assert contexts.find_engine(environ | {"DOCKER_CONTEXT": "default"}) == "/var/run/docker.sock"
    assert contexts.find_engine(environ | {"DOCKER_CONTEXT": "far", "DOCKER_HOST": "unix:///a"}) == "/a"
    for variables, problem in (
        ({"DOCKER_CONTEXT": "far"}, "context far names an engine by ssh://, whose"),
        ({"DOCKER_CONTEXT": "gone"}, "does not exist"),
        ({"DOCKER_HOST": "unix:///a/b.copy.sock"}, "the socket of a copy"),
    ):
        with pytest.raises(DockerError, match=problem):
            contexts.find_engine(environ | variables)
