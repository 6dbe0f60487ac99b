"""Builds all packages into dist/. The argument is the release number of the deb and the rpm."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from . import python, system, tree


def main(release: str) -> None:
    if missing := [tool for tool in ("dpkg-deb", "rpmbuild") if not shutil.which(tool)]:
        sys.exit(f"The packages cannot be built without {' and '.join(missing)}: install dpkg and rpm.")
    with tempfile.TemporaryDirectory(prefix="as-packages-") as temporary:
        work, out = Path(temporary), Path(temporary, "dist")
        print("Building the sdist and the wheel", flush=True)
        wheel = python.build(work, out)
        print("Collecting Python and the libraries", flush=True)
        files = tree.build(wheel, work)
        print("Building the deb and the rpm", flush=True)
        system.deb(wheel, files, work / "deb", release, out)
        system.rpm(wheel, files, work / "rpm", release, out)
        shutil.rmtree("dist", ignore_errors=True)
        shutil.move(out, "dist")
    print(*sorted(Path("dist").iterdir()), sep="\n")


if __name__ == "__main__":
    try:
        main(sys.argv[1])
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.stdout}{error.stderr}The packages are not built: see above.")
    except KeyboardInterrupt:
        sys.exit(130)
