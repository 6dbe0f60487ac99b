"""Adds our runtime to an engine's settings file, or removes it, and preserves the rest of the file."""

import json
import re
import tomllib
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from appswitch.util.text import saved_text
from appswitch.util.text.toml_limits import check_limits

_BEGIN, _END = "# begin: appswitch container install", "# end: appswitch container install"
_MARKED_BLOCK = re.compile(f"{_BEGIN}\n.*?{_END}\n?", re.DOTALL)
_CRI_PLUGIN_BY_VERSION = {
    2: "io.containerd.grpc.v1.cri",
    3: "io.containerd.cri.v1.runtime",
    4: "io.containerd.cri.v1.runtime",
}
_SHIM = "io.containerd.runc.v2"
#: The runtime's name in an engine's settings.
NAME = "appswitch"

#: A table of TOML.
Settings = dict[str, Any]


class Engine(NamedTuple):
    """How to configure one container engine."""

    file: str
    edit: Callable[[str, str | None], str]  # returns the file's new text, from the old and the runtime's path or None
    reload: str  # the command that makes the engine read the file again


def edited(engine: Engine, data: bytes, runtime: str | None) -> bytes:
    """Return the settings with this runtime, or without ours if it is None. Raises ValueError if they are unusable.

    Line endings are preserved. A byte order mark is dropped, because engines reject it.
    """
    text = engine.edit(saved_text.decode(data).replace("\r\n", "\n"), runtime)
    return (text.replace("\n", "\r\n") if b"\r\n" in data else text).encode()


def installed(engine: Engine, data: bytes) -> str | None:
    """Return the path of the runtime in these settings, if any. Raises ValueError if they are malformed."""
    text = saved_text.decode(data)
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


def edit_containerd(text: str, runtime: str | None, default: Settings | None = None, version: object = None) -> str:
    """Edit one of containerd's files. `default` is the runtime to copy, and `version` that of the importing file."""
    text = _MARKED_BLOCK.sub("", text)
    if not runtime:
        return text
    text = text if text.strip() else "version = 2\n"
    settings = {"version": version} | parse_toml(text)
    check_cri_enabled(settings)
    if settings["version"] not in tuple(_CRI_PLUGIN_BY_VERSION):
        raise ValueError("it needs `version = 2`, 3 or 4")
    prefix = f'plugins."{_CRI_PLUGIN_BY_VERSION[settings["version"]]}".containerd.runtimes'
    # Naming any runtime removes the built-in one.
    lines = [] if cri_runtimes(settings) else _toml_lines(f"{prefix}.runc", {"runtime_type": _SHIM})
    table = runtime_table(runtime, default_runtime(settings) if default is None else default)
    return _insert_block(text, lines + _toml_lines(f"{prefix}.{NAME}", table))


def check_cri_enabled(settings: Settings) -> None:
    disabled = settings.get("disabled_plugins")
    if isinstance(disabled, list) and any(name in disabled for name in ("cri", *_CRI_PLUGIN_BY_VERSION.values())):
        raise ValueError("its disabled_plugins turns off CRI, which Kubernetes needs")


def has_cri_section(settings: Settings) -> bool:
    return isinstance(plugins := settings.get("plugins"), dict) and _CRI_PLUGIN_BY_VERSION[2] in plugins


def _cri_containerd(settings: Settings) -> Settings:
    """Return the table of containerd's settings that has the runtimes. Raises ValueError if they are malformed."""
    plugins = reversed(_CRI_PLUGIN_BY_VERSION.values())
    return next(filter(None, (_table(settings, "plugins", plugin, "containerd") for plugin in plugins)), {})


def cri_runtimes(settings: Settings) -> Settings:
    return _table(_cri_containerd(settings), "runtimes")


def is_default_runtime(settings: Settings) -> bool:
    with suppress(ValueError):
        return _cri_containerd(settings).get("default_runtime_name") == NAME
    return False


def default_runtime(settings: Settings) -> Settings:
    """Return the table of containerd's default runtime. If that is ours or has another shim, return runc's, or {}."""
    for name in (_cri_containerd(settings).get("default_runtime_name"), "runc"):
        table = _table(cri_runtimes(settings), str(name))
        if table and name != NAME and (table.get("runtime_type") or _SHIM) == _SHIM:
            return table | {"options": _table(table, "options")}
    return {}


def runc_of(table: Settings) -> str:
    """Return the program that a runtime of containerd calls, or "" for runc. Keys of options ignore case."""
    return "".join(str(value) for key, value in table.get("options", {}).items() if key.lower() == "binaryname")


def runtime_table(runtime: str, default: Settings) -> Settings:
    """Return our runtime's table: the default runtime's, without the values that containerd assumes anyway."""
    copied = {key: value for key, value in default.items() if value and value != "podsandbox"}
    options = {key: value for key, value in copied.get("options", {}).items() if value and key.lower() != "binaryname"}
    ours = {
        "runtime_type": _SHIM,
        "pod_annotations": [*copied.get("pod_annotations", ()), "appswitch.*"],
        "options": {"BinaryName": runtime} | options,
    }
    return ours | copied | ours  # our keys come first


def includes(actual: object, wanted: object) -> bool:
    """Return whether `actual` equals `wanted`, except that its tables may have more keys."""
    if isinstance(actual, dict) and isinstance(wanted, dict):
        return all(includes(actual.get(key), value) for key, value in wanted.items())
    return actual == wanted


def _toml_lines(name: str, table: Settings) -> list[str]:
    """Format a table whose values are tables, or strings, numbers, booleans and lists of these."""
    lines, nested = [f"[{name}]"], []
    for key, value in table.items():
        quoted = key if re.fullmatch(r"[\w-]+", key, re.ASCII) else json.dumps(key, ensure_ascii=False)
        if isinstance(value, dict):
            nested += _toml_lines(f"{name}.{quoted}", value)
        else:
            lines.append(f"{quoted} = {json.dumps(value, ensure_ascii=False, default=str)}")
    return lines + nested


def _insert_block(before: str, lines: list[str], after: str = "") -> str:
    """Insert the lines as a marked block between two texts. Raises ValueError if the result is not valid TOML."""
    separator = "\n" if before and not before.endswith("\n") else ""
    text = before + separator + "\n".join([_BEGIN, *lines, _END, after])
    parse_toml(text)
    return text


def parse_toml(text: str) -> Settings:
    """Parse the text. Raises ValueError if it is malformed or too complex."""
    check_limits(text)
    return tomllib.loads(text)


ENGINES = {
    "docker": Engine("/etc/docker/daemon.json", _edit_docker, "systemctl reload docker"),
    "podman": Engine("/etc/containers/containers.conf.d/appswitch.conf", _edit_podman, ""),
    "containerd": Engine("/etc/containerd/config.toml", edit_containerd, "systemctl restart containerd"),
}
