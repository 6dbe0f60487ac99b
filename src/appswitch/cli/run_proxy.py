"""The part of `appswitch run` that concerns proxies: it reads the password, and reads and removes the variables."""

import os
from collections.abc import Mapping

from appswitch.cli.main import warn
from appswitch.control.errors import SwitchError
from appswitch.control.wire import RegisterProgram
from appswitch.launch import password_file
from appswitch.model.options import proxy_variables


def add_to_request(request: RegisterProgram, password_path: str | None) -> None:
    """Add what the environment says about proxies, and the password if there is a file. Raises SwitchError."""
    request.known_proxies = proxy_variables.urls(os.environ)
    request.no_proxy = proxy_variables.no_proxy(os.environ)
    if password_path is None:
        return
    try:
        request.proxy_password, warnings = password_file.read(password_path, may_wait=True)
    except ValueError as error:
        raise SwitchError(f"--egress-proxy-password-file {error}") from None
    for warning in warnings:
        warn(warning)


def without_variables(environment: Mapping[bytes, bytes], prefix: str) -> dict[bytes, bytes]:
    """Return the environment for a program whose connections the switch takes to the proxy.

    `prefix` is that of --env-prefix, or "".
    """
    return {
        name: value
        for name, value in environment.items()
        if not proxy_variables.is_one(os.fsdecode(name).removeprefix(prefix))
    }
