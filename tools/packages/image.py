"""Builds the DaemonSet's image and manifest into a directory: python -m packages.image DIRECTORY IMAGE.

The image holds one release (see `appswitch.features.kubernetes.install`): the packages' tree, and the build machine's
C library. So it runs on any node of this architecture. No engine or registry is involved.
"""

import hashlib
import io
import json
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from appswitch import __version__
from appswitch.features.kubernetes.install import RELEASES, UNIT_TEMPLATE

from . import licences, python, tree
from .python import CHECKOUT, run, write

DEFAULT_NAME = "localhost/appswitch:latest"
_OCI = "application/vnd.oci.image."


def build(out: Path, name: str = DEFAULT_NAME) -> None:
    """Write appswitch-image.tar and the manifests into `out`."""
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="as-image-") as temporary:
        work = Path(temporary)
        files = tree.build(python.build(work, work / "dist"), work)
        write(files / UNIT_TEMPLATE, (CHECKOUT / "packaging/systemd/system/appswitch.service").read_text())
        loader = _add_system_libraries(files)
        release = RELEASES / f"{__version__}-{_digest(files)}"
        _relocate(files, release, loader)
        _write_archive(out / "appswitch-image.tar", _layer(files, release), name, release)
    for manifest in (CHECKOUT / "packaging/kubernetes").glob("*.yaml"):
        (out / manifest.name).write_text(manifest.read_text().replace(DEFAULT_NAME, name))


def _add_system_libraries(files: Path) -> str:
    """Copy the libraries that the tree needs of this system. Return the name of the dynamic loader."""
    loader = run("patchelf", "--print-interpreter", files / tree.PYTHON).strip()
    listing = subprocess.run(["ldd", *tree.binaries(files)], capture_output=True, text=True).stdout
    libraries = {Path(name) for name in (loader, *re.findall(r"=> (/\S+)", listing))}
    libraries = {library for library in libraries if not (files / "lib" / library.name).exists()}
    libraries = {library for library in libraries if not library.is_relative_to(files)}
    for library in libraries:
        shutil.copy(library, files / "lib")
    licences.add_for_system(files / "licences", libraries)
    return Path(loader).name


def _digest(files: Path) -> str:
    """Leave out the bytecode, which records when its source was written."""
    digest = hashlib.sha256(Path(__file__).read_bytes())
    for path in sorted(path for path in files.rglob("*") if path.is_file() and path.suffix != ".pyc"):
        digest.update(bytes(path.relative_to(files)) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:12]


def _relocate(files: Path, release: Path, loader: str) -> None:
    """Make the tree run from `release`. DT_RPATH, unlike DT_RUNPATH, also covers the libraries of Python's modules."""
    run("patchelf", "--set-interpreter", release / "lib" / loader, files / tree.PYTHON)
    run("patchelf", "--force-rpath", "--set-rpath", release / "lib", files / tree.PYTHON)
    write(files / "bin/appswitch", tree.command(release), 0o755)


def _layer(files: Path, release: Path) -> bytes:
    def normalized(info: tarfile.TarInfo) -> tarfile.TarInfo:
        info.mode = 0o755 if info.mode & 0o100 else 0o644
        info.mtime = int(info.mtime)  # the bytecode is valid only for this time
        info.uid, info.gid, info.uname, info.gname = 0, 0, "", ""
        return info

    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        archive.add(files, str(release.relative_to("/")), filter=normalized)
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
