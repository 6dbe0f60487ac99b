"""Recognises an installation by its layout, and adds the parts that its programs need.

The folder above a `bin` has the tool's libraries, but often also its settings, tokens and caches. So only the entries
named here are added. All are patterns of `paths.matching`, relative to that folder, which is called the prefix.

These are left out wherever they lie:

- `~/.local/share` and `$XDG_DATA_HOME`, which hold the keyring and the data of all the user's programs;
- the `lib`, `include` and `share` of a git checkout whose `bin` is on `PATH`, because they are another project's
  source;
- `.env`, `.env.*`, `.envrc`, `.netrc`, `.npmrc` and `.git/config` in a folder on `PATH`;
- the build caches in another project's `node_modules`.
"""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox import git_index
from appswitch.model.sandbox.layout import PRIVATE, READ, SandboxLayout, contains

#: What any tool may need beside its `bin` folder.
_BESIDE_BIN = ("lib", "lib64", "libexec", "include", "share", "ssl/cacert.pem", "pyvenv.cfg")
#: What pyenv, rbenv, asdf and mise need beside their `shims` folder.
_BESIDE_SHIMS = ("bin", "libexec", "plugins", "pyenv.d", "rbenv.d", "versions", "version", "installs")
#: Go and a JDK keep nothing but their own files in the folder that has one of these.
_WHOLE_INSTALLATIONS = ("go.env", "lib/jrt-fs.jar", "jre/lib/rt.jar")

_CONDA = (
    *("bin", "sbin", "condabin", "conda-meta", "shell", "opt", "fonts", "plugins", "go", "nvvm", "targets"),
    *("compiler_compat", "*-conda-linux-gnu", "etc/profile.d/conda.sh", "etc/fonts"),
    *("ssl/cert.pem", "ssl/certs", "ssl/openssl.cnf"),
)
_HOMEBREW = (
    *("Cellar", "Caskroom", "opt", "sbin", "Homebrew/bin", "Homebrew/Library/Homebrew", "etc/ld.so.*", "etc/fonts"),
    *("etc/ca-certificates", "etc/gnutls/cert.pem"),
    *("etc/openssl*/cert.pem", "etc/openssl*/certs", "etc/openssl*/openssl.cnf"),
)
_VOLTA = ("layout.v*", "tools/image", "tools/user", "tools/shared", "tools/inventory/node")
_GEMS = ("specifications", "gems", "extensions", "plugins")
_MAVEN = ("boot", "conf")
#: Kotlin, Scala, Groovy, Spark and others, in SDKMAN's candidates/NAME/VERSION.
_SDKMAN = ("build.txt", "VERSION", "RELEASE", "maven2", "jars", "python", "conf/groovy-starter.conf")
_BY_MARKER = {
    "conda-meta": _CONDA,
    "Cellar": _HOMEBREW,
    "layout.v*": _VOLTA,
    "specifications/*.gemspec": _GEMS,
    "bin/m2.conf": _MAVEN,
    "../../../bin/sdkman-init.sh": _SDKMAN,
}

#: The prefixes within a prefix. They are added as a whole, because there may be hundreds.
_INNER_PREFIXES = (
    *("versions/*", "installs/*/*", "installs/maven/*/apache-maven-*", "tools/image/node/*"),
    *("Cellar/maven*/*/libexec", "opt/maven"),
)
#: These are hidden where an added folder has them. conda keeps an environment's variables in `state`.
_CREDENTIALS = (
    *("etc/npmrc", "etc/gemrc", "pip.conf", "gradle.properties", "init.d", "conf/management/jmxremote.password"),
    *(".condarc", "conda-meta/state", "conda-meta/history", "pkgs/urls.txt"),
)


class Installations:
    """Adds installations to a layout. `data_folders` have the data of all the user's programs, and the keyring."""

    def __init__(self, layout: SandboxLayout, data_folders: list[str]) -> None:
        self._layout = layout
        self._data_folders = [os.path.realpath(folder) for folder in data_folders]

    def parts(self, folder: str) -> list[str]:
        """Return the paths that a folder of programs needs beside it, or none if it belongs to no installation."""
        prefix, name = os.path.split(folder)
        if name not in ("bin", "condabin", "shims") or self._layout.entries.get(prefix) == PRIVATE or prefix == "/":
            return []
        if paths.matching(prefix, *_WHOLE_INSTALLATIONS):
            return [prefix]
        if name == "shims":
            return paths.matching(prefix, *_BESIDE_SHIMS)
        patterns = list(_BESIDE_BIN)
        for marker, needed in _BY_MARKER.items():
            if paths.matching(prefix, marker):
                patterns += needed
        found = [path for path in paths.matching(prefix, *patterns) if not self._has_users_data(path)]
        return self._without_source_code(prefix, found)

    def add(self, folder: str) -> None:
        """Add the installation of a folder of programs, given by its real path."""
        prefix = os.path.dirname(folder)
        if self._layout.is_visible(prefix) or not (parts := self.parts(folder)):
            return
        for path in parts:
            paths.offer_exactly(self._layout, path)
        for each in (prefix, *paths.matching(prefix, *_INNER_PREFIXES)):
            self._hide_credentials(each)

    def _hide_credentials(self, prefix: str) -> None:
        paths.hide_matching(self._layout, prefix, *_CREDENTIALS)
        if os.path.exists(f"{prefix}/bin/m2.conf"):
            self._omit_maven_settings(f"{prefix}/conf")

    def _omit_maven_settings(self, folder: str) -> None:
        """Leave out settings.xml, which may have passwords. Maven would refuse it as an empty file."""
        if self._layout.access(folder) != READ or os.path.realpath(folder) != folder:
            return
        self._layout.hide(folder)
        for entry in paths.list_folder(folder):
            if not entry.name.startswith("settings") and not entry.is_symlink():
                self._layout.entries.setdefault(entry.path, READ)

    def _has_users_data(self, path: str) -> bool:
        return path.endswith("/.local/share") or any(contains(path, folder) for folder in self._data_folders)

    def _without_source_code(self, prefix: str, found: list[str]) -> list[str]:
        """Leave out the folders of another project. A tool's checkout, such as pyenv's, has libexec or shims."""
        top = prefix
        while top and not os.path.lexists(f"{top}/.git"):
            top = top.rpartition("/")[0]
        if not top or self._layout.entries.get(top) == PRIVATE or paths.matching(top, "libexec", "shims"):
            return found
        if paths.matching(prefix, "pyvenv.cfg", *_BY_MARKER):
            return found
        if top == prefix:
            return []
        repository = paths.read_text(f"{top}/.git").partition("gitdir: ")[2].partition("\0")[0].strip() or ".git"
        index = paths.read_bytes(os.path.join(top, repository, "index"), git_index.MAX_SIZE)
        return [path for path in found if not git_index.is_tracked(index, os.fsencode(path[len(top) + 1 :]))]
