"""The commands of the README and the tutorial work as documented."""

from collections.abc import Callable

import pytest

from external.programs.pages import ROOT, as_readers, commands, follow, readme_without_git, readme_worktrees
from support.needs import need

__all__ = ["follow"]

pytestmark = [as_readers, pytest.mark.starts_first]


def test_the_readme_works_as_documented(follow: Callable[[list[str]], list[str]]) -> None:
    follow(readme_without_git())


@pytest.mark.extended
def test_two_worktrees_work_as_the_readme_says(follow: Callable[[list[str]], list[str]]) -> None:
    follow(readme_worktrees())


@pytest.mark.slow
def test_the_front_page_works_as_documented(follow: Callable[[list[str]], list[str]]) -> None:
    need("redis-server")
    follow([*commands((ROOT / "docs/README.md").read_text()), "appswitch stop db; wait; appswitch down"])


@pytest.mark.extended
def test_the_tutorial_works_as_documented(follow: Callable[[list[str]], list[str]]) -> None:
    need("git")
    follow(list(commands((ROOT / "docs/tutorial.md").read_text())))
