"""The variables that lead Docker's clients to a copy's socket, and back to the engine. This module does no I/O."""

import json
from collections.abc import Mapping
from contextlib import suppress

HOST = "DOCKER_HOST"
#: These choose an engine, or make a client speak TLS. Clients take an empty one as unset.
CHOOSING = (HOST, "DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")
#: The end of the path of every copy's socket.
SOCKET_SUFFIX = ".copy.sock"
#: Has the values that `appswitch app env` has replaced, as a JSON object.
_REPLACED = "APPSWITCH_DOCKER_REPLACED"


def leading_to(variables: Mapping[str, str], socket: str) -> dict[str, str]:
    """Return the variables with which Docker's clients use this socket."""
    return {name: value for name, value in variables.items() if name not in CHOOSING} | {HOST: f"unix://{socket}"}


def for_terminal(present: Mapping[str, str], original: Mapping[str, str], socket: str | None) -> dict[str, str]:
    """Return the variables that a terminal must set to use a copy's socket, or without one the `original` engine."""
    replaced = {name: original[name] for name in CHOOSING if original.get(name)}
    emptied = {name: "" for name in (*CHOOSING, _REPLACED) if present.get(name)}
    if socket is None:
        return emptied | replaced
    return emptied | {HOST: f"unix://{socket}"} | ({_REPLACED: json.dumps(replaced)} if replaced else {})


def restored(variables: Mapping[str, str]) -> dict[str, str]:
    """Return a terminal's variables as they were before `for_terminal`."""
    if not variables.get(HOST, "").endswith(SOCKET_SUFFIX):
        return dict(variables)
    kept = {name: value for name, value in variables.items() if name not in (*CHOOSING, _REPLACED)}
    with suppress(ValueError, AttributeError):
        replaced = json.loads(variables.get(_REPLACED, ""))
        return kept | {name: str(value) for name, value in replaced.items() if name in CHOOSING}
    return kept
