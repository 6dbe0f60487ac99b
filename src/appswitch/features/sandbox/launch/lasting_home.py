"""Checks, creates and prepares a sandbox's lasting home. `model.sandbox.home` has the design.

An earlier program has chosen all that is in the folder. So it is prepared only inside the sandbox's root, and even
there no link in it is followed.

`run` refuses a home inside the project, one that contains the project or the real home, and one that overlaps the
profiles or the switch's state.

A missing home is created with mode 0700. No link is made where the home has a file of its own. If the user has added
that path, it is mounted over the home's file instead.
"""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.features.sandbox.launch.own_files import OwnFiles
from appswitch.linux import folder_use, libc
from appswitch.linux.isolation import mounts
from appswitch.model.sandbox import home as homes
from appswitch.model.sandbox.layout import READ, SYSTEM_FOLDERS, SandboxLayout, contains
from appswitch.model.sandbox.request import SandboxError

#: Lists the links of the last start, so that the next can remove those that it no longer needs. It has the path and
#: the target of each, and a zero byte after each of those.
_LINK_LIST = ".appswitch-links"
_FOLDER_FLAGS = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW


def check(folder: str, project: str, real_homes: list[str], shared_folders: list[str], own: OwnFiles) -> None:
    """Raise SandboxError if this real path must not be a sandbox's home."""
    problems = []
    if contains(project, folder):
        problems.append(f"lies in the project {project}, where its logins could be committed")
    problems += [f"contains your home folder, {home}" for home in real_homes if contains(folder, home)]
    if contains(folder, own.profiles) or contains(own.profiles, folder):
        problems.append(f"overlaps your profiles in {own.profiles}")
    is_profiles_home = any(folder.startswith(f"{parent}/") for parent in own.homes)
    for other in (*own.switch_folders, *own.homes):
        if contains(folder, other) or (contains(other, folder) and not is_profiles_home):
            problems.append(f"overlaps the switch's state in {other}")
    if any(contains(folder, shared) for shared in (*shared_folders, *SYSTEM_FOLDERS)):
        problems.append("holds the files of other programs")
    if contains(folder, project):
        problems.append("contains the project, so all that lies beside it would become writable")
    if problems:
        raise SandboxError(
            f"the sandbox's home cannot be {folder}, because it {problems[0]}: name a new folder elsewhere with "
            "--home, or give --home none"
        )


def create(folder: str) -> None:
    """Create the folder if it is missing, for its user alone. Raises SandboxError if the user cannot write it."""
    try:
        paths.make_private_folder(folder)
    except OSError as error:
        raise SandboxError(f"--home {folder} cannot be created ({error.strerror}): name another folder") from None
    if not os.path.isdir(folder) or not os.access(folder, os.R_OK | os.W_OK | os.X_OK):
        raise SandboxError(f"--home {folder} is not a folder that you can write: change its mode, or name another")


def plan_links(
    folder: str, layout: SandboxLayout, environment: dict[str, str], real_home: str, closed: str
) -> dict[str, str]:
    """Return the target of each link that the lasting home `folder` needs, by the link's path in the home.

    This reads the host's files, and needs a finished layout. `real_home` is the real path of the user's own home, and
    `closed` a read-only folder around the project, or "".
    """
    shown = _shown_paths(layout, real_home, closed)
    # The real folder behind each folder of the home. It differs where the user keeps one elsewhere, as ~/.config.
    places = {"": real_home}
    for link in layout.links:
        if layout.is_visible(target := os.path.realpath(link)):
            shown.append(link)
        elif link.startswith(f"{real_home}/"):
            places[link.removeprefix(f"{real_home}/")] = target
    for variable, place in homes.XDG_FOLDERS.items():
        if environment.get(variable, "").startswith("/"):
            places[place] = os.path.realpath(environment[variable])
    return homes.links(shown, places, folder)


def _shown_paths(layout: SandboxLayout, real_home: str, closed: str) -> list[str]:
    """Return the host's paths that the sandbox shows.

    A read-only folder of commands, such as ~/.local/bin, is replaced by its entries. Each then gets a link of its own,
    and the program can install further commands beside those links.
    """
    shown = [*filter(layout.is_visible, {*layout.entries, *layout.offered}), *layout.copies]
    if closed and not homes.is_used_by_tools(closed, real_home):
        shown.append(closed)
    for commands in (f"{real_home}/{name}" for name in homes.COMMAND_FOLDERS):
        if commands in shown and layout.access(commands) == READ and not layout.is_granted(commands):
            shown.remove(commands)
            shown += [entry.path for entry in paths.list_folder(commands)]
    return shown


class LastingHome:
    """The set-up of the lasting home `folder`. `links` is the result of `plan_links`."""

    def __init__(self, folder: str, layout: SandboxLayout, real_home: str, links: dict[str, str]) -> None:
        self.folder = folder
        self._layout = layout
        self._real_home = real_home
        self._links = links

    def prepare(self, private_dir: str) -> list[str]:
        """Add the links and the login script, and return warnings. Call this in the sandbox's root. Raises OSError."""
        passwd = homes.with_home(paths.read_text("/etc/passwd"), os.geteuid(), self.folder)
        if _create_file(f"{private_dir}/{homes.PASSWD_COPY}", passwd) and passwd:
            mounts.mount_over("/etc/passwd", f"{private_dir}/{homes.PASSWD_COPY}")
        _create_file(f"{self.folder}/{homes.LOGIN_SCRIPT}", homes.lasting_login_script(self._real_home))
        self._remove_old_links()
        warnings = []
        for name, target in self._links.items():
            if self._add_link(name, target) or not self._layout.is_granted(target):
                continue
            # The user has asked for this path, but the home has a file of its own in the link's place.
            if not self._cover(name, target):
                warnings.append(
                    f"the sandbox's home has its own ~/{name}, so programs will not find {target} there: remove "
                    f"{self.folder}/{name}"
                )
        return warnings

    def _remove_old_links(self) -> None:
        """Remove the links that only the last start needed, and record today's. A running sandbox keeps its own."""
        path = f"{self.folder}/{_LINK_LIST}"
        fields = paths.read_text(path).split("\0")
        old_links = dict(zip(fields[::2], fields[1::2], strict=False))
        if old_links == self._links:
            return
        links = self._links
        if folder_use.is_marked(self.folder):
            links = old_links | links
        for name, target in old_links.items() - links.items():
            try:
                with libc.closing_fd(self._open_parent(name, create=False)) as parent:
                    if os.readlink(os.path.basename(name), dir_fd=parent) == target:
                        os.unlink(os.path.basename(name), dir_fd=parent)
                        self._remove_empty_parents(name)
            except OSError:
                continue  # the program has removed or replaced it, or its folder has other files
        try:
            os.unlink(path)
        except OSError:
            pass  # this is the first start
        _create_file(path, "".join(f"{name}\0{target}\0" for name, target in links.items()))

    def _remove_empty_parents(self, name: str) -> None:
        """Remove the folders that held only this link, since a new link may need their place. Raises OSError."""
        while name := name.rpartition("/")[0]:
            with libc.closing_fd(self._open_parent(name, create=False)) as parent:
                os.rmdir(os.path.basename(name), dir_fd=parent)

    def _add_link(self, name: str, target: str) -> bool:
        """Create a link unless something is in its place. Return whether the link is there."""
        try:
            with libc.closing_fd(self._open_parent(name, create=True)) as parent:
                try:
                    os.symlink(target, os.path.basename(name), dir_fd=parent)
                except FileExistsError:
                    return os.readlink(os.path.basename(name), dir_fd=parent) == target
        except OSError:
            return False
        return True

    def _cover(self, name: str, target: str) -> bool:
        """Mount an added path over the home's own file or folder. Return whether that has worked."""
        if any(path.startswith(f"{target}/") for path in self._layout.entries):
            return False  # the switch would not protect a replaced file again at this second place
        try:
            with (
                libc.closing_fd(self._open_parent(name, create=False)) as parent,
                libc.closing_fd(mounts.open_exactly(os.path.basename(name), parent)) as place,
                libc.closing_fd(mounts.open_exactly(target)) as source,
                libc.closing_fd(mounts.clone(source, 0)) as mount,
            ):
                mounts.attach(mount, place)
        except OSError:
            return False
        return True

    def _open_parent(self, name: str, *, create: bool) -> int:
        """Open the folder that holds a path of the home, without leaving the home. Raises OSError."""
        folder = os.open(self.folder, _FOLDER_FLAGS)
        for part in name.split("/")[:-1]:
            with libc.closing_fd(folder):
                if part == "..":
                    raise FileNotFoundError(name)
                try:
                    if create:
                        os.mkdir(part, 0o700, dir_fd=folder)
                except FileExistsError:
                    pass
                folder = os.open(part, _FOLDER_FLAGS, dir_fd=folder)
        return folder


def _create_file(path: str, text: str) -> bool:
    """Write a new file. Return False if that fails, as it does if a file or a link is in its place."""
    try:
        with open(path, "xb") as file:
            file.write(os.fsencode(text))
    except OSError:
        return False
    return True
