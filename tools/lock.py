"""`make lock`: pins the newest versions that pyproject.toml allows in requirements-dev.txt, for `make venv`."""

import json
import subprocess
import sys
from pathlib import Path

LOCK = Path("requirements-dev.txt")
HEAD = """\
# The versions that `make` installs into .venv. Renewed by `make lock`; pip has the ranges of pyproject.toml.
"""


def main() -> None:
    # Only resolve the versions: install nothing, and ignore what is already installed.
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--dry-run"]
    command += ["--ignore-installed", "--report", "-", "--editable", ".[dev,docs,kubernetes]"]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"pip could not choose the versions: see above. {LOCK} is as it was.")
    packages = [package["metadata"] for package in json.loads(done.stdout)["install"] if not package["requested"]]
    lines = sorted(f"{package['name'].lower()}=={package['version']}\n" for package in packages)
    LOCK.write_text(HEAD + "".join(lines))
    print(f"{LOCK}: {len(lines)} versions")


if __name__ == "__main__":
    main()
