"""Lets git commit in a sandbox, and keeps the files read-only through which git would later run commands outside it.

See gitrepository-layout(5). A program may have written the `.git` of a writable folder, so a repository elsewhere is
added only if that repository itself names the folder as its worktree.
"""

import os

from appswitch.features.sandbox.launch import paths, pre_commit
from appswitch.features.sandbox.launch.hooks import GitHooks, protect_linked_scripts, scripts_folder
from appswitch.model.sandbox import git_config, git_guards, git_index
from appswitch.model.sandbox.layout import HIDDEN, READ, WRITE, SandboxLayout

_INCLUDES = ("include.path", "includeif.path")
#: The limit of git itself.
_MAX_INCLUDE_DEPTH = 10
_MAX_SUBMODULE_DEPTH = 12
_SYSTEM_SETTINGS = "/etc/gitconfig"


class Repositories:
    """Adds git's files to a layout. `environment` is the user's, and `home` the user's home folder."""

    def __init__(self, layout: SandboxLayout, environment: dict[str, str], home: str) -> None:
        self._layout = layout
        self._home = home
        self._config_home = environment.get("XDG_CONFIG_HOME") or f"{home}/.config"
        self._cache_home = environment.get("XDG_CACHE_HOME") or f"{home}/.cache"
        self._pre_commit_home = environment.get("PRE_COMMIT_HOME", "")
        self._seen: set[str] = set()
        #: The values of core.hooksPath in the user's configuration.
        self._user_hooks: list[str] = []
        #: The hooks of each worktree.
        self._hooks: dict[str, GitHooks] = {}
        self._warnings: list[str] = []
        #: The texts of the user's settings, and of the system's and the repositories', by their real paths.
        self._user_settings: dict[str, str] = {}
        self._other_settings: dict[str, str] = {}
        self._has_other_worktrees = False
        #: The checkouts whose `.git` was added for a linked worktree or a submodule.
        self.main_checkouts: list[str] = []
        #: The variables that git needs in the sandbox.
        self.variables: dict[str, str] = {}

    def add_user_configuration(self) -> None:
        """Add the user's settings, read-only. `filter_settings` later takes their credentials out."""
        for file, text in self._with_includes(_SYSTEM_SETTINGS, trusted_only=True):
            self._other_settings[os.path.realpath(file)] = text
        self._seen.clear()
        for path in (f"{self._home}/.gitconfig", f"{self._config_home}/git/config"):
            for file, text in self._with_includes(path, trusted_only=True):
                self._user_hooks += git_config.values(text, "core.hookspath")
                self._add_settings(file)
                self._user_settings[os.path.realpath(file)] = text
                for named in git_config.values(text, "core.excludesfile", "core.attributesfile", "commit.template"):
                    self._add_settings(self._expand(named, self._home))
        for folder in self._user_hooks:
            if folder.startswith(("/", "~/")):  # otherwise it is in each worktree
                paths.offer(self._layout, self._expand(folder, self._home))
        for name in ("ignore", "attributes"):
            self._add_settings(f"{self._config_home}/git/{name}")

    def _add_settings(self, path: str) -> None:
        if os.path.isfile(path):
            paths.offer(self._layout, path)
            paths.protect(self._layout, path)
            paths.keep_links(self._layout, path)

    def add_worktree(self, folder: str) -> None:
        """Add and protect the repository of a writable folder, if that is the top of a worktree."""
        dot_git = f"{folder}/.git"
        if os.path.isdir(dot_git):
            own = os.path.realpath(dot_git)
        elif own := _named_folder(dot_git):
            paths.protect(self._layout, dot_git)
        else:
            return
        if os.path.islink(dot_git):
            self._layout.protect(dot_git)
        is_linked = _is_linked_worktree(own, dot_git)
        common = os.path.dirname(os.path.dirname(own)) if is_linked else own
        # The program could have forged the evidence in a folder that it may write to.
        if not self._layout.is_untrusted(own) and (is_linked or _worktree_of(own) == folder):
            paths.offer(self._layout, _named_folder(dot_git, resolve=False), WRITE)
            self._layout.offer(common, WRITE)
            if checkout := f"{common}/".rpartition("/.git/")[0]:
                self.main_checkouts.append(checkout)
            if is_linked and self._layout.is_writable(common):
                self._warnings.append(
                    f"this worktree shares {common}, so the main repository's history and branches are writable in "
                    "the sandbox: to protect them, use a separate clone"
                )
        if not self._layout.is_visible(own):
            self._warnings.append(
                f"git will not work in the sandbox, because {dot_git} leads to a repository that does not name this "
                "folder as its worktree: run `git worktree repair`, or add your repository with --write"
            )
            return
        self._protect_repository(common, folder)
        if self._layout.is_writable(common):
            self._protect_submodules(f"{common}/modules")
        self._protect_other_worktrees(common, own)
        if is_linked:
            self._protect_linked_worktree(common, own, folder)
        self._warn_of_hidden_files(own, folder)

    def add_pre_commit(self) -> None:
        """Add what pre-commit has installed for the worktrees, after all of them have been added."""
        configurations = {
            pre_commit.configuration(file, worktree) for worktree, hooks in self._hooks.items() for file in hooks.files
        }
        if not any(configurations):
            return
        cache = self._pre_commit_home or f"{self._cache_home}/pre-commit"
        pre_commit.add_cache(self._layout, cache, "\n".join(configurations))
        if self._pre_commit_home and self._layout.access(os.path.realpath(cache)):
            self.variables["PRE_COMMIT_HOME"] = cache

    def filter_settings(self) -> None:
        """Show copies of the settings without credentials, except of a file that the user has named or works on."""
        for path, text in self._other_settings.items():
            is_project_file = self._layout.is_untrusted(path) and not _is_in_repository(path)
            is_wanted = is_project_file or self._layout.is_granted(path)
            copy = text if is_wanted else git_config.without_credentials(text)
            # A repository's file may get a credential later, and only a copy is renewed without that.
            if copy != text or (_is_in_repository(path) and not is_wanted):
                self._layout.filter(path, copy)
        for path, text in self._user_settings.items():
            if self._layout.is_untrusted(path):  # in a repository of dotfiles, the copy could be committed
                continue
            # A condition such as `gitdir:~/company/` must stay true, although the sandbox has another $HOME.
            copy = git_config.with_absolute_conditions(text, os.path.realpath(self._home))
            if not self._layout.is_granted(path):
                self._layout.filter(path, git_config.without_credentials(copy))
            elif copy != text:
                self._layout.filter(path, copy)

    def add_guards(self) -> dict[str, str]:
        """Add the files of `git_guards` to a finished layout, and return the variables that they need."""
        guards = git_guards.GitGuards()
        if self._has_other_worktrees:
            guards.stop_maintenance()
        texts = (*self._user_settings.values(), *self._other_settings.values())
        filters = (command for text in texts for command in git_config.values(text, "filter.process"))
        if self._hooks and any("lfs" in command for command in filters):
            guards.guard_lfs([hooks.repository for hooks in self._hooks.values() if hooks.cannot_get("pre-push")])
        for worktree, hooks in self._hooks.items():
            if protected := self._protected_files(worktree):
                guards.guard_files(hooks.repository, protected, [os.path.basename(file) for file in hooks.files])
        self._layout.files |= guards.files
        self._layout.links |= guards.links
        return git_guards.VARIABLES if guards.files else {}

    def _protected_files(self, worktree: str) -> list[str]:
        """Return the paths in a worktree that git could track, but cannot write."""
        return [
            path[len(worktree) + 1 :]
            for path, access in self._layout.entries.items()
            if access in (READ, HIDDEN)
            and path.startswith(f"{worktree}/")
            and "/.git/" not in f"{path[len(worktree) :]}/"
            and not os.path.lexists(f"{path}/.git")
        ]

    def warnings(self) -> list[str]:
        """Return the warnings for the user. The layout must have its tools by now, because a hook may be one."""
        of_hooks = [warning for hooks in self._hooks.values() for warning in hooks.warnings()]
        return list(dict.fromkeys([*self._warnings, *of_hooks]))

    def _warn_of_hidden_files(self, own: str, worktree: str) -> None:
        entries = self._layout.entries
        hidden = [path for path in entries if entries[path] == HIDDEN and path.startswith(f"{worktree}/")]
        index = paths.read_bytes(f"{own}/index", git_index.MAX_SIZE) if hidden else b""
        for path in hidden:
            if git_index.is_tracked(index, os.fsencode(path[len(worktree) + 1 :])):
                self._warnings.append(
                    f"git tracks {path}, so the program can read it in the history, and `git commit -a` will fail: "
                    "hide only files that git does not track"
                )

    def _protect_repository(self, repository: str, worktree: str) -> None:
        """Protect the hooks and the configuration of a repository."""
        if self._layout.is_writable(repository):
            self._protect_folder(f"{repository}/hooks")
            self._protect_configuration(repository, repository, worktree)

    def _protect_configuration(self, common: str, own: str, worktree: str) -> None:
        hooks = []
        self._seen.clear()  # another worktree may include the same files
        if git_config.values(paths.read_text(f"{common}/config"), "extensions.worktreeconfig"):
            self._create_file(f"{own}/config.worktree")
        for path in (f"{common}/config", f"{own}/config.worktree"):
            for file, text in self._with_includes(path):
                paths.protect(self._layout, file)
                self._other_settings[os.path.realpath(file)] = text
                hooks += git_config.values(text, "core.hookspath")
        for path in (*self._user_hooks, *hooks):
            if (folder := scripts_folder(self._expand(path, worktree))) != worktree:
                self._protect_folder(folder)
        for path in dict.fromkeys((f"{common}/hooks", *self._user_hooks, *hooks)):
            folder = self._expand(path, worktree)
            for each in {os.path.normpath(folder), scripts_folder(folder)}:
                protect_linked_scripts(self._layout, each, worktree)
        if self._layout.is_writable(worktree):
            # The user's own settings may depend on a condition, so any of them could apply, or none.
            folders = [self._expand(path, worktree) for path in hooks[-1:] or (*self._user_hooks, f"{common}/hooks")]
            self._hooks[worktree] = GitHooks(self._layout, folders, own)

    def _protect_submodules(self, folder: str) -> None:
        for repository in _submodules(folder):
            worktree = _worktree_of(repository) or repository
            paths.protect(self._layout, f"{worktree}/.git")
            self._protect_repository(repository, worktree)

    def _protect_other_worktrees(self, common: str, own: str) -> None:
        """Protect their metadata, which `git worktree prune` would delete, since they are missing in the sandbox."""
        is_writable = self._layout.is_writable(own)
        self._protect_folder(f"{common}/worktrees")
        if is_writable and own != common:
            self._layout.entries[own] = WRITE
        for entry in paths.list_folder(f"{common}/worktrees"):
            if entry.path != own and (dot_git := _first_line(f"{entry.path}/gitdir")):
                self._has_other_worktrees = True
                paths.protect(self._layout, os.path.dirname(os.path.join(entry.path, dot_git)))
                self._find_credentials(f"{entry.path}/config.worktree")
                for repository in _submodules(f"{entry.path}/modules"):
                    self._find_credentials(f"{repository}/config")

    def _find_credentials(self, path: str) -> None:
        """Have `filter_settings` copy another worktree's settings, if they have a credential."""
        text = _read_settings(path)
        if git_config.without_credentials(text) != text:
            self._other_settings[os.path.realpath(path)] = text

    def _protect_linked_worktree(self, common: str, own: str, worktree: str) -> None:
        for name in ("gitdir", "commondir"):
            paths.protect(self._layout, f"{own}/{name}")
        for name in ("HEAD", "index"):  # those of the main worktree
            paths.protect(self._layout, f"{common}/{name}")
        self._protect_configuration(common, own, worktree)
        self._protect_submodules(f"{own}/modules")

    def _protect_folder(self, path: str) -> None:
        """Protect a folder. A missing one is created, because only what exists can be a mount point."""
        if self._can_create(path):
            try:
                os.mkdir(path)
            except OSError:
                return  # the program has the same permissions
        paths.protect(self._layout, path)

    def _create_file(self, path: str) -> None:
        if self._can_create(path) and os.access(os.path.dirname(path), os.W_OK):
            os.mknod(path, 0o666)

    def _can_create(self, path: str) -> bool:
        return not os.path.lexists(path) and self._layout.is_writable(os.path.realpath(path))

    def _with_includes(self, path: str, *, trusted_only: bool = False, depth: int = 0) -> list[tuple[str, str]]:
        """Return the path and the text of a configuration file, and of each that it includes under any condition.

        With `trusted_only`, a file that a program could have written counts as empty.
        """
        if depth > _MAX_INCLUDE_DEPTH or (depth and path in self._seen) or not os.path.isfile(path):
            return []
        self._seen.add(path)
        is_ignored = trusted_only and paths.find(self._layout, path) is None
        text = "" if is_ignored else _read_settings(path)
        files = [(path, text)]
        for included in git_config.values(text, *_INCLUDES):
            included = self._expand(included, os.path.dirname(path))
            files += self._with_includes(included, trusted_only=trusted_only, depth=depth + 1)
        return files

    def _expand(self, path: str, base: str) -> str:
        return self._home + path[1:] if path.startswith("~/") else os.path.join(base, path)


def _read_settings(path: str) -> str:
    return os.fsdecode(paths.read_bytes(path, git_config.MAX_SIZE))


def _submodules(folder: str, depth: int = 0) -> list[str]:
    """Return the repositories in a folder `modules`, each followed by those of its own submodules."""
    if depth > _MAX_SUBMODULE_DEPTH or os.path.islink(folder):
        return []
    found = []
    for entry in paths.list_folder(folder):
        if os.path.isfile(f"{entry.path}/HEAD") and not entry.is_symlink():
            found += [entry.path, *_submodules(f"{entry.path}/modules", depth + 1)]
        elif entry.is_dir(follow_symlinks=False):  # a submodule's name may have slashes
            found += _submodules(entry.path, depth + 1)
    return found


def _is_in_repository(path: str) -> bool:
    return "/.git/" in path or os.path.isfile(f"{os.path.dirname(path)}/HEAD")


def _first_line(path: str) -> str:
    return paths.read_text(path).partition("\n")[0].strip().partition("\0")[0]


def _named_folder(dot_git: str, *, resolve: bool = True) -> str:
    """Return the folder that a `.git` file names, or "" if it is no such file."""
    keyword, _, path = _first_line(dot_git).partition(": ")
    if keyword != "gitdir":
        return ""
    path = os.path.join(os.path.dirname(dot_git), path)
    return os.path.realpath(path) if resolve else path


def _is_linked_worktree(own: str, dot_git: str) -> bool:
    """Return whether `own` is REPOSITORY/worktrees/NAME, and names this `.git` file."""
    named = os.path.join(own, _first_line(f"{own}/gitdir"))
    is_named = os.path.realpath(os.path.dirname(named)) == os.path.dirname(dot_git) and named.endswith("/.git")
    return is_named and os.path.basename(os.path.dirname(own)) == "worktrees"


def _worktree_of(repository: str) -> str | None:
    """Return the worktree that a submodule's repository names."""
    named = git_config.values(paths.read_text(f"{repository}/config"), "core.worktree")
    return os.path.realpath(os.path.join(repository, named[-1])) if named else None
