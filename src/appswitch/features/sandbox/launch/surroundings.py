"""Deals with the folders around a project. In a sandbox they only hold mounts, so a write there must fail."""

import os

from appswitch.model.sandbox.layout import HIDDEN, PRIVATE, SandboxLayout, contains

#: These folders of the home belong to no single tool.
_SHARED_FOLDERS = ("/.cache", "/.config", "/.local")


def repository_top(folder: str, home: str) -> str:
    """Return the top of the git worktree that contains a folder, or else that folder. Dotfiles in `home` are none."""
    top = folder
    while top and top != home:
        if os.path.isfile(f"{top}/.git") or os.path.exists(f"{top}/.git/HEAD"):
            return top
        top = top.rpartition("/")[0]
    return folder


def subfolder_warnings(layout: SandboxLayout, folder: str, top: str) -> list[str]:
    """Return a warning if the sandbox starts in a subfolder of a repository whose top it does not see."""
    if top == folder or layout.is_visible(top):
        return []
    return [
        f"this is a subfolder of the repository {top}, so git will not work in the sandbox, and nothing above this "
        f"folder can be saved: start at the top, or add --write {top}"
    ]


def outermost(layout: SandboxLayout, folder: str) -> str:
    """Return the outermost folder between a private folder and this one, such as ~/src, or "" if there is none."""
    found = ""
    while (folder := folder.rpartition("/")[0]) and layout.entries.get(folder) != PRIVATE:
        found = "" if folder in layout.entries else folder
    return found if folder else ""


def refuse_writes(layout: SandboxLayout, folder: str, kept: list[str]) -> None:
    """Make a folder read-only if it exists only to hold mounts. The folders in `kept` stay writable."""
    if layout.access(folder) != PRIVATE or folder in layout.entries:
        return
    for path in kept:
        if path.startswith(f"{folder}/") and layout.access(path) == PRIVATE:
            layout.make_private(path)
    layout.hide(folder)


def close_real_home(layout: SandboxLayout, home: str, project: str) -> None:
    """Make the real home read-only, for a sandbox that does not throw its home away.

    A tool's own folder in it, such as ~/.volta, stays writable, because tools keep locks beside their installations.
    """
    if layout.entries.get(home) != PRIVATE:
        return
    for path, access in list(layout.entries.items()):
        if access != HIDDEN and path.startswith(f"{home}/.") and not layout.is_granted(path):
            folder = f"{home}/{path[len(home) + 1 :].partition('/')[0]}"
            if folder not in layout.entries and not contains(folder, project) and not folder.endswith(_SHARED_FOLDERS):
                layout.make_private(folder)
    layout.hide(home)
