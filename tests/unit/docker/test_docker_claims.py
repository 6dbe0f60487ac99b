"""Which folder has the plain names in Docker, and what a folder with a prefix keeps."""

import pytest

from appswitch.app.store.docker_claims import DockerFolder, PlainObject, UnclearOwner, has_plain_names, kept_labels
from appswitch.features.docker import shell_variables

pytestmark = pytest.mark.security

FIRST = DockerFolder("/shop", "/shop/.git", {"shop"}, 100, "shop")
SECOND = DockerFolder("/review", "/review/.git", {"shop"}, 300, "review")
WORKTREE = DockerFolder("/fix", "/shop/.git", {"fix"}, 300, "fix")


def container(folder: DockerFolder, project: str = "shop") -> PlainObject:
    return PlainObject(project, root=folder.root, service="db")


def volume(created: float, project: str = "shop", owner: str = "") -> PlainObject:
    return PlainObject(project, owner, is_volume=True, created=created)


def winners(first: DockerFolder, second: DockerFolder, objects: list[PlainObject]) -> list[str]:
    pairs = ((first, second), (second, first))
    return [own.root for own, other in pairs if has_plain_names(own, [other], objects)]


def test_the_clone_that_has_used_the_names_has_them():
    assert winners(FIRST, SECOND, [container(FIRST), volume(200)]) == ["/shop"]
    assert winners(FIRST, SECOND, [container(SECOND), volume(400)]) == ["/review"]
    assert winners(FIRST._replace(owners={"main.a"}), SECOND, [container(SECOND), volume(400)]) == ["/review"]


def test_without_objects_the_record_decides_and_then_the_age():
    assert winners(FIRST, SECOND._replace(owners={"main.b"}), []) == ["/review"]
    assert winners(FIRST._replace(owners={"main.a"}), SECOND._replace(owners={"main.b"}), []) == ["/shop"]


def test_creating_a_shared_projects_containers_again_does_not_take_its_data():
    first = FIRST._replace(owners={"main.a"})
    assert winners(first, SECOND, [container(SECOND), volume(400, owner="main.a")]) == ["/shop"]
    assert winners(FIRST, SECOND, [container(SECOND), volume(200)]) == ["/shop"]


def test_a_worktrees_use_counts_for_its_main_folder():
    assert has_plain_names(FIRST, [WORKTREE], [container(WORKTREE), volume(200)])


@pytest.mark.parametrize(
    ("kin", "objects"),
    [([FIRST], [container(FIRST), container(SECOND), volume(400)]), ([FIRST], [volume(400)]), ([], [volume(200)])],
    ids=["used by both", "used by either", "older than the folder"],
)
def test_an_unclear_owner_is_refused(kin, objects):
    with pytest.raises(UnclearOwner, match="--as NAME"):
        has_plain_names(SECOND, kin, objects)


def test_a_clone_keeps_its_own_project_and_what_its_socket_has_created():
    second = SECOND._replace(expected={"review"}, owners={"main.b"})
    objects = [container(FIRST), volume(400, "review", "main.b"), PlainObject("", "main.b")]
    assert winners(FIRST._replace(owners={"main.a"}), second, objects) == ["/shop"]
    assert kept_labels(second, [FIRST], objects) == ("com.docker.compose.project=review", "appswitch-app.copy=main.b")
    assert kept_labels(second, [FIRST], [*objects, PlainObject("shop", "main.b")])[1:] == ()


@pytest.mark.parametrize(
    ("objects", "kept"),
    [
        ([volume(400, "fix")], ["fix"]),
        ([volume(200, "fix")], []),
        ([volume(400, "fix"), PlainObject("fix", root="/other/fix")], []),
        ([container(WORKTREE), volume(400)], []),
        ([container(WORKTREE, "dev"), volume(400, "dev")], []),
        ([container(WORKTREE, "dev-fix"), volume(400, "dev-fix")], ["dev-fix"]),
        ([container(WORKTREE, "b2"), volume(400, "b2"), container(FIRST, "a1")], ["b2"]),
    ],
)
def test_a_worktree_keeps_only_what_is_surely_its_own(objects, kept):
    assert [label.partition("=")[2] for label in kept_labels(WORKTREE, [FIRST], objects)] == kept


def test_a_terminals_own_engine_is_restored():
    original = {"DOCKER_CONTEXT": "desktop", "DOCKER_TLS_VERIFY": "1", "TERM": "xterm"}
    terminal = original | shell_variables.for_terminal(original, original, "/a.copy.sock")
    assert (terminal["DOCKER_HOST"], terminal["DOCKER_CONTEXT"]) == ("unix:///a.copy.sock", "")
    assert shell_variables.restored(terminal) == original
    outside = terminal | shell_variables.for_terminal(terminal, original, None)
    assert {name: value for name, value in outside.items() if value} == original
