"""Builds the deb and the rpm from the tree, and from the wheel's units, completion and man pages."""

import gzip
import hashlib
import platform
import shutil
import tempfile
from email.utils import formatdate
from pathlib import Path
from string import Template

from appswitch import __version__

from . import elf, tree
from .python import run, write

#: The tilde makes dpkg and rpm sort a development version before its release.
VERSION = __version__.replace(".dev", "~dev")
_CHANGELOG = """appswitch ({version}) unstable; urgency=medium

  * See CHANGELOG.md in this directory.

 -- The AppSwitch developers <appswitch@example.invalid>  {date}
"""


def deb(wheel: Path, files: Path, root: Path, release: str, out: Path) -> None:
    _lay_out(wheel, files, root)
    (root / "usr/share/zsh/site-functions").rename(root / "usr/share/zsh/vendor-completions")
    write(root / "usr/share/lintian/overrides/appswitch", Path("packaging/lintian-overrides").read_text())
    changelog = _CHANGELOG.format(version=f"{VERSION}-{release}", date=formatdate(localtime=True))
    (root / "usr/share/doc/appswitch/changelog.Debian.gz").write_bytes(gzip.compress(changelog.encode(), 9, mtime=0))
    regular = [path for path in sorted(root.glob("usr/**/*")) if path.is_file(follow_symlinks=False)]
    contents = {path.relative_to(root): path.read_bytes() for path in regular}
    shutil.copytree("packaging/deb", root / "DEBIAN")
    architecture = run("dpkg", "--print-architecture").strip()
    control = _render(
        "deb/control",
        files,
        release=release,
        architecture=architecture,
        built_using=run("dpkg-query", "-Wf", "${source:Package} (= ${source:Version})", f"libc6-dev:{architecture}"),
        size=sum(map(len, contents.values())) // 1024,
    )
    write(root / "DEBIAN/control", control)
    write(
        root / "DEBIAN/md5sums",
        "".join(f"{hashlib.md5(data).hexdigest()}  {name}\n" for name, data in contents.items()),
    )
    _set_modes(root)
    run("dpkg-deb", "--root-owner-group", "--build", root, out)


def rpm(wheel: Path, files: Path, top: Path, release: str, out: Path) -> None:
    root = top / "root"
    _lay_out(wheel, files, root)
    _set_modes(root)
    write(top / "spec", _render("appswitch.spec", files, release=release, root=root))
    macros = (f"_topdir {top}", f"_dbpath {top}/db", "_buildhost localhost")
    run("rpmbuild", "-bb", *(f"--define={macro}" for macro in macros), top / "spec")
    [package] = top.glob("RPMS/*/*.rpm")
    shutil.move(package, out)


def _lay_out(wheel: Path, files: Path, root: Path) -> None:
    prefix = root / tree.PREFIX.relative_to("/")
    shutil.copytree(files, prefix)
    with tempfile.TemporaryDirectory() as unpacked:
        shutil.unpack_archive(wheel, unpacked, "zip")
        [data] = Path(unpacked).glob("*.data/data")
        shutil.copytree(data, root / "usr", dirs_exist_ok=True)
    for page in list(root.glob("usr/share/man/man1/*")):
        page.with_suffix(".1.gz").write_bytes(gzip.compress(page.read_bytes(), 9, mtime=0))
        page.unlink()
    documents = root / "usr/share/doc/appswitch"
    shutil.copytree("docs", documents / "docs")
    for page in Path().glob("*.md"):
        shutil.copy(page, documents)
    write(root / "usr/bin/appswitch", tree.command(tree.PREFIX), 0o755)
    (prefix / "bin/appswitch").symlink_to("../../../bin/appswitch")  # AppSwitch looks for its command beside its Python
    write(prefix / "hook", Path("packaging/hook.sh").read_text(), 0o755)
    write(root / "etc/appswitch/appswitch.toml", Path("packaging/appswitch.toml").read_text())


def _set_modes(root: Path) -> None:
    """Set file modes regardless of the checkout's umask. The settings file is private because it may hold a token."""
    run("chmod", "-R", "u=rwX,go=rX,g-s", root)
    (root / "etc/appswitch/appswitch.toml").chmod(0o600)


def _render(template: str, files: Path, **more: object) -> str:
    libc = max(elf.linking(path).glibc_minor for path in tree.binaries(files))
    return Template(Path("packaging", template).read_text()).substitute(
        more,
        version=VERSION,
        description=tree.PROJECT["description"],
        libc=f"2.{libc}",
        static_libc=platform.libc_ver()[1],
    )
