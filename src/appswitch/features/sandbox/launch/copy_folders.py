"""Keeps from a sandbox the browser profiles of `app browse`, and the copies' Docker sockets."""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox import user_folders
from appswitch.model.sandbox.layout import READ, WRITE, SandboxLayout, contains
from appswitch.model.sandbox.request import SandboxError


def hide(layout: SandboxLayout, home: str, state_homes: list[str], run_dirs: list[str]) -> None:
    """Hide the folders of both. Raises SandboxError if the user has asked for a path in one of them."""
    with_links = (*state_homes, *(f"{run_dir}/state" for run_dir in run_dirs))
    recorded = [entry.path for each in with_links for entry in paths.list_folder(f"{each}/{user_folders.STATE_LINKS}")]
    states = [*state_homes, *recorded]
    profiles = [*(f"{state}/{user_folders.BROWSERS}" for state in states), *_package_folders(home)]
    _hide_folders(layout, profiles, "the browser profiles of `app browse`")
    _hide_folders(layout, [f"{state}/{user_folders.DOCKER}" for state in states], "the copies' Docker sockets")


def _hide_folders(layout: SandboxLayout, folders: list[str], contents: str) -> None:
    for folder in dict.fromkeys(map(os.path.realpath, folders)):
        for path, access in layout.entries.items():
            if access in (READ, WRITE) and contains(folder, path):
                raise SandboxError(f"{path} belongs to {contents}, which no sandbox may see")
        if layout.is_visible(folder):  # only what exists can be hidden, and `appswitch app` may create it later
            try:
                paths.make_private_folder(folder)
            except OSError:
                continue  # that command has the same permissions
            layout.hide(folder)


def _package_folders(home: str) -> list[str]:
    """Return the folders of the snaps and Flatpaks that have profiles, or that are installed browsers."""
    flatpaks = ("/var/lib/flatpak/app", f"{home}/.local/share/flatpak/app", f"{home}/.var/app")
    snaps = ("/snap", "/var/lib/snapd/snap", f"{home}/snap")
    folders = [user_folders.flatpak_profiles(name) for name in _browsers_in(flatpaks)]
    folders += [user_folders.snap_profiles(name) for name in _browsers_in(snaps)]
    return [*(f"{home}/{folder}" for folder in folders), *paths.matching(home, *user_folders.PACKAGE_PROFILES)]


def _browsers_in(folders: tuple[str, ...]) -> set[str]:
    names = {entry.name for folder in folders for entry in paths.list_folder(folder)}
    return {name for name in names if user_folders.browser_product(name)}
