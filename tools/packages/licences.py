"""Collects the licences of the build machine's programs and libraries that go into the image."""

import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path

_ROOT = Path(__file__).parents[2]
#: Debian's copyright files refer to the texts in this directory.
_COMMON = Path("/usr/share/common-licenses")
_INTRODUCTION = """\
These files are copies from the build machine's packages, whose source code its distribution publishes. Each package's
folder has its licences. Python's are also in lib/python*/LICENSE.txt, and those of Python's libraries in
site/*.dist-info. AppSwitch's is in `appswitch`.

"""


def write(folder: Path, files: Iterable[Path]) -> None:
    """Write the licences of these files' packages, and an index. Exits if a file's licence is unknown."""
    lines = []
    for file in sorted(files):
        package, texts = _debian(file) or _rpm(file) or _own_python(file)
        (target := folder / package.split()[0]).mkdir(parents=True, exist_ok=True)
        for text in texts:
            shutil.copy(text, target)
        lines.append(f"{file.name}: {package}\n")
    if _COMMON.is_dir():
        shutil.copytree(_COMMON, folder / _COMMON.name)
    (folder / "appswitch").mkdir()
    shutil.copy(_ROOT / "packaging/copyright", folder / "appswitch")
    (folder / "README").write_text(_INTRODUCTION + "".join(lines))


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


def _own_python(file: Path) -> tuple[str, list[Path]]:
    """Return the licence of a Python that no package has installed."""
    text = Path(sysconfig.get_path("stdlib"), "LICENSE.txt")
    if not (file.name.removeprefix("lib").startswith("python") and text.exists()):
        sys.exit(f"The licence of {file} is not found, so the image is not built: build it with Debian's Python.")
    return f"python {sys.version.split()[0]}", [text]


def _output(*argv: str) -> list[str]:
    return subprocess.run(argv, capture_output=True, text=True).stdout.splitlines() if shutil.which(argv[0]) else []
