"""Images made on the spot: BusyBox and a page. With the host's /usr mounted they run the host's programs, too."""

import functools
import hashlib
import io
import json
import platform
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from support import needs

#: A name of this host: no engine asks a registry elsewhere for it.
BOX = "localhost/box:1"
_OCI = "application/vnd.oci.image."


def _tar(entries: Mapping[str, bytes | str | None]) -> bytes:
    """Of files (bytes), symbolic links (str) and folders (None)."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for name, content in entries.items():
            info, data = tarfile.TarInfo(name), content if isinstance(content, bytes) else b""
            info.mode, info.size = 0o1777 if name == "tmp" else 0o755, len(data)
            if not isinstance(content, bytes):
                info.type, info.linkname = tarfile.SYMTYPE if content else tarfile.DIRTYPE, content or ""
            archive.addfile(info, io.BytesIO(data))
    return out.getvalue()


@functools.cache
def _layer() -> bytes:
    busybox = needs.static_busybox()
    applets = subprocess.check_output([busybox, "--list"], text=True).split()
    return _tar(
        {
            **dict.fromkeys(("bin", "etc", "tmp", "www")),
            **{f"bin/{name}": "busybox" for name in applets},
            "bin/busybox": Path(busybox).read_bytes(),
            "bin/probe": (Path(__file__).parent / "src/probe.py").read_bytes(),
            "lib": "usr/lib",
            "lib64": "usr/lib64",
            "etc/passwd": b"root:x:0:0::/:/bin/sh\nwww:x:1000:1000::/www:/bin/sh\n",
            "etc/group": b"root:x:0:\nwww:x:1000:\n",
            "www/index.html": b"hello\n",
        }
    )


def write(folder: Path, name: str = BOX, annotations: Mapping[str, str] | None = None, **config: Any) -> Path:
    """An archive that is both Docker's and OCI's. `config`: Labels, Env and so on."""
    files: dict[str, bytes] = {}

    def blob(kind: str, content: Any) -> dict[str, Any]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        files[f"blobs/sha256/{digest}"] = data
        return {"mediaType": _OCI + kind, "digest": f"sha256:{digest}", "size": len(data)}

    layer = blob("layer.v1.tar", _layer())
    image = {
        "architecture": "amd64" if platform.machine() == "x86_64" else "arm64",
        "os": "linux",
        "config": {"Env": ["PATH=/bin:/usr/bin:/usr/sbin"], "Cmd": ["sleep", "inf"]} | config,
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    }
    parts = {"config": blob("config.v1+json", image), "layers": [layer], "annotations": annotations or {}}
    layer_path, config_path = files
    names = dict.fromkeys(("org.opencontainers.image.ref.name", "io.containerd.image.name"), name)
    manifest = blob("manifest.v1+json", {"schemaVersion": 2, **parts}) | {"annotations": names}
    documents = {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [manifest]},
        "manifest.json": [{"Config": config_path, "RepoTags": [name], "Layers": [layer_path]}],
    }
    path = folder / "image.tar"
    path.write_bytes(_tar(files | {key: json.dumps(value).encode() for key, value in documents.items()}))
    return path
