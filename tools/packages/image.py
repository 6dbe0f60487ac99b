"""Builds the DaemonSet's image and manifest into a directory: python -m packages.image DIRECTORY IMAGE.

The image holds one release (see `appswitch.features.kubernetes.install`): this Python, AppSwitch, and every library
that they load, the C library included. So it runs on any node of this architecture. No engine or registry is involved.
"""

import hashlib
import io
import json
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from appswitch import __version__
from appswitch.features.kubernetes.install import RELEASES, UNIT_TEMPLATE

from . import licences
from .python import run, write

DEFAULT_NAME = "localhost/appswitch:latest"
_ROOT = Path(__file__).parents[2]
_OCI = "application/vnd.oci.image."
_STDLIB = f"lib/python{sysconfig.get_python_version()}"
_UNUSED_STDLIB = ("test", "idlelib", "tkinter", "turtledemo", "lib2to3", "ensurepip", "config-*", "*-packages")
_UNUSED_MODULES = ("_tkinter*", "_test*", "_dbm*", "_gdbm*", "nis.*", "sitecustomize.py", "__pycache__")
_COMMAND = "#!{python}\nimport sys\n\nfrom appswitch.__main__ import main\n\nsys.exit(main())\n"


def build(out: Path, name: str = DEFAULT_NAME) -> None:
    """Write appswitch-image.tar and the manifests into `out`."""
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="as-image-") as work:
        tree = Path(work, "release")
        loader = _collect(tree)
        release = RELEASES / f"{__version__}-{_digest(tree)}"
        _relocate(tree, release, loader)
        _write_archive(out / "appswitch-image.tar", _layer(tree, release), name, release)
    for manifest in (_ROOT / "packaging/kubernetes").glob("*.yaml"):
        (out / manifest.name).write_text(manifest.read_text().replace(DEFAULT_NAME, name))


def _collect(tree: Path) -> str:
    """Copy Python, AppSwitch and their libraries into `tree`. Return the name of the dynamic loader."""
    site, python = tree / "site", tree / "bin/python3"
    unused = shutil.ignore_patterns(*_UNUSED_STDLIB, *_UNUSED_MODULES)
    shutil.copytree(sysconfig.get_path("stdlib"), tree / _STDLIB, ignore=unused, ignore_dangling_symlinks=True)
    shutil.copytree(_ROOT / "src/appswitch", site / "appswitch", ignore=shutil.ignore_patterns("__pycache__"))
    if not (any(site.glob("appswitch/trap/*.so")) and (site / "appswitch/features/containers/bin").exists()):
        sys.exit("The compiled parts of AppSwitch are missing: `make core` shows why they are not built.")
    for distribution in _requirements("appswitch", "kubernetes").values():
        for file in distribution.files or ():
            if (
                file.parts[0] != ".."
                and file.suffix not in (".pyc", ".pth")
                and file.parts[:2] != ("kubernetes", "aio")
            ):
                (site / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(str(file.locate()), site / file)
    write(tree / "bin/python3._pth", f"../{_STDLIB}\n../{_STDLIB}/lib-dynload\n../site\nimport site\n")
    write(tree / UNIT_TEMPLATE, (_ROOT / "packaging/systemd/system/appswitch.service").read_text())
    for name in ("LICENSE", "LICENSE-MIT"):
        shutil.copy(_ROOT / name, tree)
    shutil.copy(sys.executable, python)
    loader = run("patchelf", "--print-interpreter", python).strip()
    listing = subprocess.run(["ldd", sys.executable, *tree.rglob("*.so")], capture_output=True, text=True).stdout
    libraries = {Path(name) for name in (loader, *re.findall(r"=> (/\S+)", listing))}
    libraries = {library for library in libraries if not library.is_relative_to(tree)}
    for library in libraries:
        shutil.copy(library, tree / "lib")
    licences.write(tree / "licences", [Path(sys.executable), *libraries])
    return Path(loader).name


def _requirements(name: str, extra: str = "") -> dict[str, metadata.Distribution]:
    """Return the installed direct and indirect dependencies of a distribution."""
    found = {}
    for requirement in map(Requirement, metadata.requires(name) or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": extra}):
            found[requirement.name.lower()] = metadata.distribution(requirement.name)
            found |= _requirements(requirement.name)
    return found


def _digest(tree: Path) -> str:
    digest = hashlib.sha256(Path(__file__).read_bytes())
    for path in sorted(filter(Path.is_file, tree.rglob("*"))):
        digest.update(bytes(path.relative_to(tree)) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:12]


def _relocate(tree: Path, release: Path, loader: str) -> None:
    """Make the tree run from `release`. DT_RPATH, unlike DT_RUNPATH, also covers the libraries of Python's modules."""
    python = tree / "bin/python3"
    run("patchelf", "--set-interpreter", release / "lib" / loader, python)
    run("patchelf", "--force-rpath", "--set-rpath", release / "lib", python)
    write(tree / "bin/appswitch", _COMMAND.format(python=release / "bin/python3"), 0o755)
    options = ["-q", "-j0", "--invalidation-mode=unchecked-hash", "-s", tree, "-p", release]
    run(sys.executable, "-m", "compileall", *map(str, options), tree)


def _layer(tree: Path, release: Path) -> bytes:
    def normalized(info: tarfile.TarInfo) -> tarfile.TarInfo:
        info.mode = 0o755 if info.mode & 0o100 else 0o644
        info.mtime, info.uid, info.gid, info.uname, info.gname = 0, 0, 0, "", ""
        return info

    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        archive.add(tree, str(release.relative_to("/")), filter=normalized)
    return data.getvalue()


def _write_archive(path: Path, layer: bytes, name: str, release: Path) -> None:
    """Write a tar file in the OCI image layout, with the manifest.json that `docker load` reads."""
    files: dict[str, bytes] = {}

    def add(kind: str, content: object) -> dict[str, object]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        files[f"blobs/sha256/{digest}"] = data
        return {"mediaType": _OCI + kind, "digest": f"sha256:{digest}", "size": len(data)}

    layers = [add("layer.v1.tar", layer)]
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Entrypoint": [f"{release}/bin/appswitch"], "Env": [f"PATH={release}/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [layers[0]["digest"]]},
    }
    manifest = {"schemaVersion": 2, "config": add("config.v1+json", config), "layers": layers}
    layer_path, config_path = files
    names = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name.rpartition(":")[2]}
    documents = {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [add("manifest.v1+json", manifest) | {"annotations": names}]},
        "manifest.json": [{"Config": config_path, "RepoTags": [name], "Layers": [layer_path]}],
    }
    files |= {key: json.dumps(document).encode() for key, document in documents.items()}
    with tarfile.open(path, "w") as archive:
        for key, data in files.items():
            info = tarfile.TarInfo(key)
            info.size = len(data)
            archive.addfile(info, io.BytesIO(data))


if __name__ == "__main__":
    try:
        build(Path(sys.argv[1]), *sys.argv[2:])
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.stdout}{error.stderr}The image is not built: see above.")
    print(f"Built {sys.argv[1]}/appswitch-image.tar and {sys.argv[1]}/appswitch.yaml")
