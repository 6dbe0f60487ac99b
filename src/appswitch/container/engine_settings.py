"""Adds our runtime to an engine's settings file, or removes it, and preserves the rest of the file."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Callable
from typing import Any, NamedTuple

from appswitch.text.toml_limits import check_limits

_BEGIN, _END = "# begin: appswitch container install", "# end: appswitch container install"
_MARKED_BLOCK = re.compile(f"{_BEGIN}\n.*?{_END}\n?", re.DOTALL)
_CRI_PLUGIN_BY_VERSION = {
    2: "io.containerd.grpc.v1.cri",
    3: "io.containerd.cri.v1.runtime",
    4: "io.containerd.cri.v1.runtime",
}
_SHIM = 'runtime_type = "io.containerd.runc.v2"'


class Engine(NamedTuple):
    """How to configure one container engine."""

    file: str
    edit: Callable[[str, str | None], str]  # returns the file's new text, from the old and the runtime's path or None
    reload: str  # the command that makes the engine read the file again


def edited(engine: Engine, data: bytes, runtime: str | None) -> bytes:
    """Return the settings with this runtime, or without ours if it is None. Raises ValueError if they are unusable.

    Line endings are preserved. A byte order mark is dropped, because engines reject it.
    """
    try:
        text = engine.edit(data.decode("utf-8-sig").replace("\r\n", "\n"), runtime)
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8") from None
    return (text.replace("\n", "\r\n") if b"\r\n" in data else text).encode()


def installed(engine: Engine, data: bytes) -> str | None:
    """Return the path of the runtime in these settings, if any. Raises ValueError if they are malformed."""
    text = data.decode("utf-8-sig")
    if engine.edit is _edit_docker:
        path = _table(json.loads(text if text.strip() else "{}"), "runtimes", "appswitch").get("path")
        return path if isinstance(path, str) else None
    match = re.search(r"""^[^#\n]*["'](/[^"'\n]*/appswitch-runc)["']""", text, re.MULTILINE)
    return match[1] if match else None


def _table(document: Any, *keys: str) -> dict[str, Any]:
    """Return the nested table at these keys, or {} if it is missing. Raises ValueError if a value is not a table."""
    if not isinstance(document, dict):
        raise ValueError(f"it has {document!r:.40} where a table of settings belongs")
    return _table(document.get(keys[0], {}), *keys[1:]) if keys else document


def _edit_docker(text: str, runtime: str | None) -> str:
    before = _table(json.loads(text if text.strip() else "{}"))
    runtimes = {name: entry for name, entry in _table(before, "runtimes").items() if name != "appswitch"}
    if runtime:
        runtimes["appswitch"] = {"path": runtime}
    elif before.get("default-runtime") == "appswitch":
        raise ValueError("appswitch is its default-runtime")
    if runtimes == _table(before, "runtimes"):
        return text
    after = {key: value for key, value in (before | {"runtimes": runtimes}).items() if key != "runtimes" or value}
    indent = re.search(r'^[ \t]+(?=")', text, re.MULTILINE)
    return json.dumps(after, indent=indent[0] if indent else 2, ensure_ascii=False) + "\n"


def _edit_podman(text: str, runtime: str | None) -> str:
    text = _MARKED_BLOCK.sub("", text)
    if not runtime:
        return text
    entry = f'appswitch = ["{runtime}"]'
    if table := re.search(r"^\s*\[engine\.runtimes\].*\n", text, re.MULTILINE):
        return _insert_block(text[: table.end()], [entry], text[table.end() :])
    return _insert_block(text, ["[engine.runtimes]", entry])


def _edit_containerd(text: str, runtime: str | None) -> str:
    text = _MARKED_BLOCK.sub("", text)
    if not runtime:
        return text
    text = text if text.strip() else "version = 2\n"
    check_limits(text)
    settings = tomllib.loads(text)
    disabled = settings.get("disabled_plugins")
    if isinstance(disabled, list) and any(name in disabled for name in ("cri", *_CRI_PLUGIN_BY_VERSION.values())):
        raise ValueError("its disabled_plugins turns off CRI, which Kubernetes needs")
    if settings.get("version") not in tuple(_CRI_PLUGIN_BY_VERSION):
        raise ValueError("it needs `version = 2`, 3 or 4")
    plugin = _CRI_PLUGIN_BY_VERSION[settings["version"]]
    runtimes = _table(settings, "plugins", plugin, "containerd", "runtimes")
    prefix = f'plugins."{plugin}".containerd.runtimes'
    lines = [] if runtimes else [f"[{prefix}.runc]", _SHIM]  # naming any runtime removes the default one
    lines += [f"[{prefix}.appswitch]", _SHIM, 'pod_annotations = ["appswitch.*"]']
    lines += [f"[{prefix}.appswitch.options]", f'BinaryName = "{runtime}"']
    if _table(runtimes, "runc", "options").get("SystemdCgroup"):
        lines.append("SystemdCgroup = true")
    return _insert_block(text, lines)


def _insert_block(before: str, lines: list[str], after: str = "") -> str:
    """Insert the lines as a marked block between two texts. Raises ValueError if the result is not valid TOML."""
    separator = "\n" if before and not before.endswith("\n") else ""
    text = before + separator + "\n".join([_BEGIN, *lines, _END, after])
    check_limits(text)
    tomllib.loads(text)
    return text


ENGINES = {
    "docker": Engine("/etc/docker/daemon.json", _edit_docker, "systemctl reload docker"),
    "podman": Engine("/etc/containers/containers.conf.d/appswitch.conf", _edit_podman, ""),
    "containerd": Engine("/etc/containerd/config.toml", _edit_containerd, "systemctl restart containerd"),
}
