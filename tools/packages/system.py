"""Builds the deb and the rpm from the wheel's files. Their dependencies come from pyproject.toml."""

import gzip
import hashlib
import platform
import re
import shutil
import sys
import tomllib
from email.utils import formatdate
from pathlib import Path
from string import Template

from appswitch import __version__
from appswitch.launch import launcher

from .python import run, write

_PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
#: The minimum version of each library, by name.
_LIBRARIES = dict(re.findall(r"([\w-]+)>=([\w.]+)", " ".join(_PROJECT["dependencies"]).lower()))
#: The rpm bundles these libraries, because not every distribution has them.
_BUNDLED = ("xstatic-dagre",)
_COMPILED = (
    "trap/_core.abi3.so",
    "features/containers/bin/appswitch-runc",
    "features/containers/bin/appswitch-init",
    launcher.PACKAGED.removeprefix("appswitch/"),
)
_LAUNCHER = f"usr/libexec/appswitch/{launcher.NAME}"
_COMMAND = """#!/{launcher} /usr/bin/python3 -sP
import sys

{path}

from appswitch.__main__ import main

sys.exit(main())
"""
_DEB_PATH = """if sys.flags.no_site:  # as when the launcher starts a sandbox
    sys.path.append("/usr/lib/python3/dist-packages")"""
_CHANGELOG = """appswitch ({version}) unstable; urgency=medium

  * See CHANGELOG.md in this directory.

 -- The AppSwitch developers <appswitch@example.invalid>  {date}
"""


def deb(wheel: Path, root: Path, release: str, out: Path) -> None:
    site = root / "usr/lib/python3/dist-packages"
    _lay_out(wheel, root, site, _COMMAND.format(launcher=_LAUNCHER, path=_DEB_PATH))
    (root / "usr/share/zsh/site-functions").rename(root / "usr/share/zsh/vendor-completions")
    write(root / "usr/share/lintian/overrides/appswitch", Path("packaging/lintian-overrides").read_text())
    changelog = _CHANGELOG.format(version=f"{__version__}-{release}", date=formatdate(localtime=True))
    (root / "usr/share/doc/appswitch/changelog.Debian.gz").write_bytes(gzip.compress(changelog.encode(), mtime=0))
    files = {path.relative_to(root): path.read_bytes() for path in sorted(root.glob("usr/**/*")) if path.is_file()}
    shutil.copytree("packaging/deb", root / "DEBIAN")
    architecture = run("dpkg", "--print-architecture").strip()
    control = _render(
        "deb/control",
        site,
        release=release,
        architecture=architecture,
        built_using=run("dpkg-query", "-Wf", "${source:Package} (= ${source:Version})", f"libc6-dev:{architecture}"),
        size=sum(map(len, files.values())) // 1024,
        libraries=", ".join(
            f"python3-{name.removeprefix('python-')} (>= {oldest})" for name, oldest in _LIBRARIES.items()
        ),
    )
    write(root / "DEBIAN/control", control)
    write(
        root / "DEBIAN/md5sums", "".join(f"{hashlib.md5(data).hexdigest()}  {name}\n" for name, data in files.items())
    )
    _set_modes(root)
    run("dpkg-deb", "--root-owner-group", "--build", root, out)


def rpm(wheel: Path, top: Path, release: str, out: Path) -> None:
    """Build the rpm. It installs into a private directory, because the system's path depends on the Python version."""
    root = top / "root"
    site = root / "usr/lib/appswitch"
    _lay_out(
        wheel, root, site, _COMMAND.format(launcher=_LAUNCHER, path=f'sys.path.insert(0, "/{site.relative_to(root)}")')
    )
    _unpack(site, "--constraint=requirements-dev.txt", *_BUNDLED)
    _set_modes(root)
    needed = [f"python3dist({name}) >= {oldest}" for name, oldest in _LIBRARIES.items() if name not in _BUNDLED]
    write(top / "spec", _render("appswitch.spec", site, release=release, root=root, libraries=", ".join(needed)))
    macros = (f"_topdir {top}", f"_dbpath {top}/db", "_buildhost localhost")
    run("rpmbuild", "-bb", *(f"--define={macro}" for macro in macros), top / "spec")
    [package] = top.glob("RPMS/*/*.rpm")
    shutil.move(package, out)


def _unpack(site: Path, *pip_args: str | Path) -> None:
    run(sys.executable, "-m", "pip", "install", "--no-deps", "--no-compile", "--target", site, *pip_args)


def _lay_out(wheel: Path, root: Path, site: Path, command: str) -> None:
    shutil.unpack_archive(wheel, site, "zip")
    for name in _COMPILED:
        if not (site / "appswitch" / name).exists():
            sys.exit(f"The wheel lacks {name}: `make core` shows why it is not built.")
        (site / "appswitch" / name).chmod(0o644 if name.endswith(".so") else 0o755)
    run("strip", "--strip-unneeded", site / "appswitch" / _COMPILED[0])
    [data], [record] = site.glob("*.data"), site.glob("*.dist-info/RECORD")
    shutil.copytree(data / "data", root / "usr", dirs_exist_ok=True)
    shutil.rmtree(data)
    record.unlink()  # without RECORD, pip will not uninstall the files
    for page in list(root.glob("usr/share/man/man1/*")):
        page.with_suffix(".1.gz").write_bytes(gzip.compress(page.read_bytes(), mtime=0))
        page.unlink()
    documents = root / "usr/share/doc/appswitch"
    shutil.copytree("docs", documents / "docs")
    for page in Path().glob("*.md"):
        shutil.copy(page, documents)
    write(root / "usr/bin/appswitch", command, 0o755)
    write(root / "usr/libexec/appswitch/hook", Path("packaging/hook.sh").read_text(), 0o755)
    (site / launcher.PACKAGED).rename(root / _LAUNCHER)
    (site / launcher.PACKAGED).parent.rmdir()
    write(root / "etc/appswitch/appswitch.toml", Path("packaging/appswitch.toml").read_text())


def _set_modes(root: Path) -> None:
    """Set file modes regardless of the checkout's umask. The settings file is private because it may hold a token."""
    run("chmod", "-R", "u=rwX,go=rX,g-s", root)
    (root / "etc/appswitch/appswitch.toml").chmod(0o600)


def _render(template: str, site: Path, **more: object) -> str:
    libc = max(map(int, re.findall(rb"GLIBC_2\.(\d+)", (site / "appswitch" / _COMPILED[0]).read_bytes())))
    return Template(Path("packaging", template).read_text()).substitute(
        more,
        version=__version__,
        description=_PROJECT["description"],
        python=_PROJECT["requires-python"].removeprefix(">="),
        libc=f"2.{libc}",
        static_libc=platform.libc_ver()[1],
    )
