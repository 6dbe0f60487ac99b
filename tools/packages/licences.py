"""Collects the licences of the programs and libraries that the packages carry."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from .python import CHECKOUT

#: Debian's copyright files refer to the texts in this directory.
_COMMON = Path("/usr/share/common-licenses")
#: SQLite is in the public domain, so its package has no licence file.
_PUBLIC_DOMAIN = "blessing"
_INTRODUCTION = """\
Each folder here has the licences of one package, and the list below says which files come from it. conda-forge
publishes the recipes of its packages, which name their source code. The licences of Python's libraries are in
lib/python*/site-packages/*.dist-info.

"""


def write_for_conda(folder: Path, environment: Path, names: Iterable[str]) -> None:
    """Write the licences of AppSwitch and of these files of a conda environment, and an index."""
    (folder / "appswitch").mkdir(parents=True)
    for name in ("LICENSE", "LICENSE-MIT", "packaging/copyright"):
        shutil.copy(CHECKOUT / name, folder / "appswitch")
    packages = [json.loads(path.read_text()) for path in environment.glob("conda-meta/*.json")]
    lines = []
    for name in sorted(names):
        [package] = [package for package in packages if name in package["files"]]
        texts = Path(package["extracted_package_dir"], "info/licenses")
        if texts.is_dir():
            shutil.copytree(texts, folder / package["name"], dirs_exist_ok=True)
        elif package["license"] != _PUBLIC_DOMAIN:
            sys.exit(f"conda-forge's {package['name']} comes without its licence, so no package is built.")
        lines.append(f"{name}: {package['name']} {package['version']}, from conda-forge ({package['license']})\n")
    (folder / "README").write_text(_INTRODUCTION + "".join(lines))


def add_for_system(folder: Path, files: Iterable[Path]) -> None:
    """Add the licences of these libraries of the build machine. Exits if one is unknown."""
    lines = ["\nThese are from the build machine's distribution, which publishes their source code:\n"]
    for file in sorted(files):
        if not (found := _debian(file) or _rpm(file)):
            sys.exit(f"The licence of {file} is not found, so the image is not built: build it on Debian.")
        package, texts = found
        (target := folder / package.split()[0]).mkdir(exist_ok=True)
        for text in texts:
            shutil.copy(text, target)
        lines.append(f"lib/{file.name}: {package}\n")
    if _COMMON.is_dir():
        shutil.copytree(_COMMON, folder / _COMMON.name)
    with (folder / "README").open("a") as index:
        index.writelines(lines)


def _debian(file: Path) -> tuple[str, list[Path]] | None:
    real = str(file.resolve())
    owners = _output("dpkg-query", "--search", real, real.removeprefix("/usr"))  # /lib is a link to /usr/lib
    if not (names := [line.partition(": ")[0] for line in owners if not line.startswith("diversion")]):
        return None
    [package] = _output("dpkg-query", "--show", "-f", "${Package} ${Version}, from ${source:Package}", names[0])
    text = Path("/usr/share/doc", package.split()[0], "copyright")
    return (package, [text]) if text.exists() else None


def _rpm(file: Path) -> tuple[str, list[Path]] | None:
    query = ("rpm", "--query", "--file", str(file.resolve()))
    texts = [path for path in map(Path, _output(*query, "--licensefiles")) if path.is_file()]
    return (_output(*query, "--queryformat", "%{NAME} %{VERSION}-%{RELEASE}\n")[0], texts) if texts else None


def _output(*argv: str) -> list[str]:
    return subprocess.run(argv, capture_output=True, text=True).stdout.splitlines() if shutil.which(argv[0]) else []
