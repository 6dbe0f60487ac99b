"""Composes the settings and the hook that make git fail in a sandbox where it would lose work and exit with 0.

A switch of branches cannot update a read-only file, and git then takes the old content for an edit. Git LFS cannot
install its pre-push hook, without which a push omits the large files. These guards protect against accidents only.
"""

from appswitch.model.sandbox.home import quoted

#: The sandbox's own root has this folder, so no option can put another in its place.
FOLDER = "/.appswitch/git"
_SETTINGS = f"{FOLDER}/config"
#: Unlike GIT_CONFIG_COUNT, this variable adds to the settings that a program passes to git.
VARIABLES = {"GIT_CONFIG_PARAMETERS": f"'include.path={_SETTINGS}'"}
#: git calls these hooks so often that they are passed on only if they exist at the start.
_FREQUENT_HOOKS = ("reference-transaction", "post-index-change")
#: The hooks of githooks(5) that commands in a worktree run.
HOOK_NAMES = (
    *("pre-commit", "pre-merge-commit", "prepare-commit-msg", "commit-msg", "post-commit", "pre-push", "pre-rebase"),
    *("post-checkout", "post-merge", "post-rewrite", "applypatch-msg", "pre-applypatch", "post-applypatch"),
    *("pre-auto-gc", "sendemail-validate", *_FREQUENT_HOOKS),
)

_LFS_FILTER = """#!/bin/sh
unset GIT_CONFIG_PARAMETERS
hooks=$(git rev-parse --git-path hooks) || exit
if [ ! -e "$hooks/pre-push" ] && [ -d "$hooks" ] && [ ! -w "$hooks" ]; then
    echo "appswitch: Git LFS cannot install its hook in the sandbox, so a push would omit the large files:" \\
        "run \\`git lfs install\\` in this repository outside the sandbox, and start that again" >&2
    exit 1
fi
exec sh -c "$(git config filter.lfs.process)"
"""

#: `git lfs migrate` writes its objects without the filter. It fails at this folder, whose name is in its message.
_NO_LFS_STORAGE = f"{FOLDER}/first-run-git-lfs-install-outside-the-sandbox"

#: `--no-verify` does not skip prepare-commit-msg. Content that no commit has is the user's own edit, made outside.
_HOOK = """#!/bin/sh
protected() { git --literal-pathspecs "$@" -- @PATHS@; }
staged_losses() {
    protected diff --cached --raw --no-abbrev --no-renames | while read -r _ _ _ blob status file; do
        if [ "$status" = D ] || [ "$(git cat-file -s "$blob")" = 0 ] ||
            [ -n "$(protected log --all -1 --format=%H --find-object="$blob")" ]; then
            printf '%s ' "$file"
        fi
    done
}
case ${0##*/} in
prepare-commit-msg)
    if files=$(staged_losses) && [ -n "$files" ]; then
        echo "appswitch: this commit would undo a change to ${files}because the sandbox protects that from git:" \\
            "leave it out of the commit, or commit outside the sandbox" >&2
        exit 1
    fi ;;
pre-rebase)
    if files=$(protected diff --name-only "$1" "${2:-HEAD}" 2>/dev/null) && [ -n "$files" ]; then
        echo "appswitch: this rebase would stop halfway, because the sandbox protects" $files "from git:" \\
            "rebase outside the sandbox" >&2
        exit 1
    fi ;;
post-checkout)
    if ! protected diff --quiet "$1" "$2" 2>/dev/null && ! protected diff --quiet; then
        echo "appswitch: git has switched, but cannot update protected files in the sandbox: outside, run" \\
            "\\`git restore\\` for" $(protected diff --name-only) >&2
        exit 1
    fi ;;
esac
hook=$(GIT_CONFIG_PARAMETERS= git rev-parse --git-path hooks)/${0##*/}
[ ! -x "$hook" ] || exec "$hook" "$@"
"""


class GitGuards:
    """Collects the `files` and the `links` that the sandbox needs. With any, git also needs the `VARIABLES`."""

    def __init__(self) -> None:
        self.files: dict[str, str] = {}
        self.links: dict[str, str] = {}

    def stop_maintenance(self) -> None:
        """Turn off git's automatic maintenance. It locks the files of all worktrees, and fails after each commit."""
        self._add_settings("[maintenance]\nauto = false\n[gc]\nauto = 0\n")

    def guard_lfs(self, without_hook: list[str]) -> None:
        """Make Git LFS fail wherever it cannot install its hook. Of such repositories, `without_hook` are known."""
        self.files[f"{FOLDER}/lfs"] = _LFS_FILTER
        self._add_settings(f'[filter "lfs"]\nprocess = {FOLDER}/lfs\nrequired = true\n')
        self.files[f"{_NO_LFS_STORAGE}/config"] = f"[lfs]\nstorage = {_NO_LFS_STORAGE}\n"
        for repository in without_hook:
            self._include(f"{_NO_LFS_STORAGE}/config", repository)

    def guard_files(self, repository: str, protected: list[str], hooks: list[str]) -> None:
        """Put a check of these read-only paths before a worktree's hooks, of which those named in `hooks` exist."""
        folder = f"{FOLDER}/hooks-{len(self.files)}"
        self.files[f"{folder}/hook"] = _HOOK.replace("@PATHS@", " ".join(map(quoted, protected)))
        for name in HOOK_NAMES:
            if name in hooks or name not in _FREQUENT_HOOKS:
                self.links[f"{folder}/{name}"] = "hook"
        self.files[f"{folder}/config"] = f"[core]\nhooksPath = {folder}\n"
        self._include(f"{folder}/config", repository)

    def _include(self, file: str, repository: str) -> None:
        self._add_settings(f'[includeIf "gitdir:{_as_pattern(repository)}"]\npath = {file}\n')

    def _add_settings(self, text: str) -> None:
        self.files[_SETTINGS] = self.files.get(_SETTINGS, "") + text


def _as_pattern(path: str) -> str:
    """Return a pattern that matches this path, escaped for a section's header. That cannot have a newline."""
    pattern = "".join(f"\\{character}" if character in "\\*?[" else character for character in path)
    return pattern.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "?")
