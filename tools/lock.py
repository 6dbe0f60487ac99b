"""`make lock`: pins the newest versions that pyproject.toml allows in requirements-dev.txt, for `make venv`."""

import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

LOCK = Path("requirements-dev.txt")
HEAD = """\
# The versions that `make venv`, `dev` and `docs` install. Renewed by `make lock`; pip has the ranges of pyproject.toml.
"""


def oldest_minor(requires_python: str) -> int:
    """Return the N of the oldest Python 3.N that a requirement such as ">=3.12,<4" admits, or 0 if it names none."""
    found = re.search(r">=\s*3\.(\d+)", requires_python)
    return int(found[1]) if found else 0


def pin(package: dict[str, str], supported_minor: int) -> str:
    """Return a package's line. A supported Python that is too old for this version is left to choose another."""
    minor = oldest_minor(package.get("requires_python", ""))
    marker = f' ; python_version >= "3.{minor}"' if minor > supported_minor else ""
    return f"{package['name'].lower()}=={package['version']}{marker}\n"


def main() -> None:
    # Only resolve the versions: install nothing, and ignore what is already installed.
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--dry-run"]
    command += ["--ignore-installed", "--report", "-", "--editable", ".[dev,docs,kubernetes]"]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"pip could not choose the versions: see above. {LOCK} is as it was.")
    packages = [package["metadata"] for package in json.loads(done.stdout)["install"] if not package["requested"]]
    supported_minor = oldest_minor(tomllib.loads(Path("pyproject.toml").read_text())["project"]["requires-python"])
    lines = sorted(pin(package, supported_minor) for package in packages)
    LOCK.write_text(HEAD + "".join(lines))
    print(f"{LOCK}: {len(lines)} versions")


if __name__ == "__main__":
    main()
