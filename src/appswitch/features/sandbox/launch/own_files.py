"""Keeps AppSwitch's own files from a sandbox: those of any switch, the profiles, and other sandboxes' homes.

The browser profiles of `app browse` and the copies' Docker sockets are hidden too.

`run` refuses a sandbox that could write its own profile, as in a repository of dotfiles to which the profile is linked.
"""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox import user_folders
from appswitch.model.sandbox.layout import READ, WRITE, SandboxLayout, contains
from appswitch.model.sandbox.request import SandboxError
from appswitch.model.sandbox.user_folders import UserFolders

_SYSTEM_SWITCH_FOLDERS = ("/run/appswitch", "/var/lib/appswitch", "/etc/appswitch")


class OwnFiles:
    """The files of the user with this environment and home folder. `run_dir` is the directory of the switch."""

    def __init__(self, environment: dict[str, str], home: str, run_dir: str) -> None:
        self._home = home
        self._user = UserFolders(environment, home)
        default = UserFolders({}, home)  # commands use these too, in a shell without the variables
        runtime_folder = environment.get("XDG_RUNTIME_DIR") or f"/run/user/{os.geteuid()}"
        run_dirs = (run_dir, f"/tmp/appswitch-{os.geteuid()}", f"{runtime_folder}/appswitch")
        user_folders = (self._user.state, self._user.config, default.state, default.config)
        #: The real paths of the folders that control this or another switch. They need not exist.
        self.switch_folders = _real_paths(*run_dirs, *user_folders, *_SYSTEM_SWITCH_FOLDERS)
        #: The real paths of the folders that hold the homes of profiles. New homes go into the first.
        self.homes = _real_paths(self._user.homes, default.homes)
        self._run_dirs = list(dict.fromkeys(run_dirs))
        self._state_homes = list(dict.fromkeys([self._user.state, default.state]))
        self.profiles = os.path.realpath(self._user.profiles)

    def hide(self, layout: SandboxLayout) -> None:
        """Hide the folders, in case an added folder contains them. Raises SandboxError."""
        for folder in self.homes:
            if layout.is_visible(folder):  # only what exists can be hidden, and a profile may create it later
                try:
                    paths.make_private_folder(folder)
                except OSError:
                    continue  # a profile has the same permissions
        for folder in (*self.switch_folders, *self.homes):
            if os.path.isdir(folder):
                layout.hide(folder)
        _hide_copy_folders(layout, self._home, self._state_homes, self._run_dirs)

    def check_profiles(self, layout: SandboxLayout, used_files: list[str]) -> list[str]:
        """Raise SandboxError if the sandbox could change a file of its own profile. Return a warning for others."""
        for path in used_files:
            if place := _writable_part(layout, path):
                raise SandboxError(
                    f"the sandbox could write {place}, and so change its own profile through {path}: start it in "
                    "another folder, give --write less, or move that file"
                )
        for path in (*self._profile_files(), self._user.profiles):
            if place := _writable_part(layout, path):
                return [
                    f"the sandbox could write {place}, and so widen a later sandbox that uses a profile: give --write "
                    f"less, or check {path} afterwards"
                ]
        return []

    def _profile_files(self) -> list[str]:
        """Return the user's profiles, and the files that they name as @FILE."""
        files = []
        for entry in paths.list_folder(self._user.profiles):
            if entry.name.endswith(".toml"):
                files.append(entry.path)
                # A TOML parser would delay every sandbox, and this serves only a warning.
                strings = paths.read_text(entry.path).replace("\0", "").replace("'", '"').split('"')
                named = (paths.expand_home(text[1:], self._home) for text in strings if text.startswith("@"))
                files += [os.path.join(self._user.profiles, path) for path in named]
        return files


def _real_paths(*given: str) -> list[str]:
    return [os.path.realpath(path) for path in dict.fromkeys(given)]


def _writable_part(layout: SandboxLayout, path: str) -> str:
    """Return the file or link by which the sandbox could change what is at a path, or "" if there is none.

    A cover does not count, because a program can move it aside from a nested mount namespace.
    """
    try:
        real, links = paths.resolve(path, must_exist=False)
    except OSError:
        return ""
    return next(filter(layout.is_untrusted, (real, *links)), "")


def _hide_copy_folders(layout: SandboxLayout, home: str, state_homes: list[str], run_dirs: list[str]) -> None:
    """Hide the browser profiles and the Docker sockets. Raises SandboxError if the user has asked for a path there."""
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
