"""Adds pnpm's global commands to a sandbox, but not the store beside them, which has the packages of all projects.

Up to pnpm 10, the commands are in pnpm's home, and their packages in `global`. Since then, the commands are in `bin`,
and `global` has links to store/VERSION/links/SCOPE/NAME/VERSION/HASH/node_modules/NAME.
"""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox.layout import SandboxLayout

#: Each package takes a mount. If there are more, the folders of their scopes are added instead.
_MAX_PACKAGES = 500


def is_home(folder: str) -> bool:
    return bool(paths.matching(folder, "global/5", "global/v1*", "store/v3", "store/v1*"))


def add(layout: SandboxLayout, home: str) -> None:
    """Add the global packages of pnpm's home, given by its real path, and the versions of pnpm and Node.js there."""
    for path in paths.matching(home, "global", ".tools", "nodejs", "nodejs_current"):
        paths.offer_exactly(layout, path)
    paths.hide_matching(layout, home, "global/*/.npmrc", "nodejs/*/etc/npmrc")
    packages = _linked_packages(layout, paths.matching(home, "global/v1*/*/node_modules"))
    if len(packages) > _MAX_PACKAGES:
        packages = {_scope_of(package) for package in packages}
    for package in packages:
        layout.offer(package)


def _linked_packages(layout: SandboxLayout, module_folders: list[str]) -> set[str]:
    """Return the store's folders to which these node_modules folders link, directly or through dependencies."""
    packages: set[str] = set()
    seen: set[str] = set()
    while module_folders:
        for link in paths.matching(module_folders.pop(), "*", "@*/*"):
            if not os.path.islink(link):
                continue
            target = os.path.normpath(os.path.join(os.path.dirname(link), os.readlink(link)))
            package = target.partition("/node_modules/")[0]
            if package in seen:
                continue
            seen.add(package)
            if (real := paths.find(layout, package)) and _scope_of(real):
                packages.add(real)
                module_folders.append(f"{real}/node_modules")
    return packages


def _scope_of(package: str) -> str:
    """Return the folder of a package's scope, or "" if the path is not in a store."""
    names = package.split("/")
    for position, name in enumerate(names[:-2]):
        if name.startswith("v") and name[1:].isdecimal() and names[position + 1] == "links":
            return "/".join(names[: position + 3])
    return ""
