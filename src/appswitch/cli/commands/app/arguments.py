"""Turns the options of `appswitch app` into the values that `app/` takes. The functions raise UsageError."""

import os
from pathlib import Path

from appswitch.app.copy.choices import Choices, SandboxChoices
from appswitch.app.copy.deploy import MAX_TIMEOUT, READY_TIMEOUT, DeployOptions
from appswitch.app.file import document, env_files, releases
from appswitch.cli.parsing.options import Option, UsageError, Values
from appswitch.control.errors import SwitchError
from appswitch.model.identity import Refusal, check_name
from appswitch.model.options import allow_list, host_ports
from appswitch.model.options.host_ports import HostPorts

SANDBOX_OPTIONS = (
    Option("--sandbox", "", "confine all parts and `app run` to this folder; remembered with its options"),
    Option("--no-sandbox", "", "end that confinement"),
    Option("--read", "PATH", "let the sandbox read this too, or none", many=True),
    Option("--write", "PATH", "let the sandbox write this too, or none", many=True),
    Option("--hide", "PATH", "keep this from the sandbox, or none", many=True),
    Option("--pass-env", "NAME", "pass this variable of your shell into the sandbox, or none", many=True),
    Option("--egress-allow", "DEST[:PORTS]", "let the sandbox reach this, or @FILE, or none", many=True),
    Option("--egress-report", "no", "print each destination that the sandbox is denied", optional=True),
    Option("--egress-proxy", "URL", "connect the sandbox to the outside through this HTTP proxy, or none"),
    Option("--egress-proxy-password-file", "FILE", "read the password for the user in --egress-proxy from this file"),
    Option("--accept-changes", "", "accept edits of the application's files that widen the sandbox"),
)


def parse_selection(values: Values) -> Choices:
    """Return only the options that choose a copy."""
    try:
        name = None if (text := values.one("--as")) is None else check_name(text.strip())
    except Refusal as refusal:
        raise UsageError(f"--as: {refusal}") from None
    return Choices(values.one("--run-dir"), values.one("--file"), name)


def parse(values: Values) -> Choices:
    """Return all options. Raises SwitchError too, for an env file that does not exist."""
    return parse_selection(values)._replace(
        env_files=_env_files(values),
        host_ports=_host_ports(values),
        expose=tuple(values.all("--expose")),
        docker=_on_or_off(values, "docker"),
        setup=_setup(values),
        data_from=_data_from(values),
        sandbox=_sandbox(values),
        only=values.flag("--only"),
        forget_parts=values.flag("--forget-parts"),
        force=values.flag("--force"),
    )


def deploy_options(values: Values) -> DeployOptions:
    timeout = values.seconds("--timeout", READY_TIMEOUT, MAX_TIMEOUT)
    return DeployOptions(timeout, values.flag("--timeout"), values.flag("--all-at-once"))


def _on_or_off(values: Values, name: str) -> bool | None:
    is_on, is_off = values.flag(f"--{name}"), values.flag(f"--no-{name}")
    if is_on and is_off:
        raise UsageError(f"--{name} contradicts --no-{name}: leave one out")
    return is_on if is_on or is_off else None


def _setup(values: Values) -> str | None:
    if (line := values.one("--setup")) is None:
        return None
    if not line.strip():
        raise UsageError("--setup takes a line for the shell, such as 'npm ci', or none")
    return "" if line.strip().lower() == "none" else line.strip()


def _data_from(values: Values) -> str | None:
    if (name := values.one("--data-from")) is None:
        return None
    if not (name := name.strip().lower()):
        raise UsageError("--data-from takes the name of a copy, as `appswitch app ps --all` shows it, or none")
    return "" if name == "none" else name


def _env_files(values: Values) -> list[Path] | None:
    """Return the files of --env-file. As with foreman, commas may separate them."""
    if not (given := values.all("--env-file")):
        return None
    try:
        names = document.env_file_names(
            [name for text in given for name in ([text] if os.path.lexists(text) else text.split(","))]
        )
    except ValueError as error:
        raise UsageError(f"--env-file {error}") from None
    files = [_env_file_path(os.path.expanduser(name)) for name in names]
    for path in files:
        if not os.path.lexists(path) and not env_files.is_optional(path):
            raise SwitchError(f"--env-file: {path} does not exist: give an existing file, or none")
    return files


def _env_file_path(text: str) -> Path:
    """Return the absolute path of an env file. One behind a `current` link follows that to the next release."""
    try:
        path = releases.absolute(text)
    except OSError:
        raise SwitchError("the current folder was removed: change to another") from None
    return path if releases.link_in(path.parent) else Path(os.path.abspath(text))


def _host_ports(values: Values) -> HostPorts | None:
    try:
        return host_ports.parse(values.all("--host-ports")) if values.flag("--host-ports") else None
    except ValueError as error:
        raise UsageError(f"--host-ports {error}") from None


def _sandbox(values: Values) -> SandboxChoices:
    report = values.one("--egress-report")
    if report and report.lower() != "no":
        raise UsageError(f"--egress-report takes no value, or =no to turn it off, not {report[:80]!r}")
    choices = SandboxChoices(
        _on_or_off(values, "sandbox"),
        read=_list(values, "--read"),
        write=_list(values, "--write"),
        hide=_list(values, "--hide"),
        pass_env=_list(values, "--pass-env"),
        egress_allow=_list(values, "--egress-allow"),
        egress_report=None if report is None else not report,
        egress_proxy=values.one("--egress-proxy"),
        egress_proxy_password_file=values.one("--egress-proxy-password-file"),
        accept_changes=values.flag("--accept-changes") or None,
    )
    if choices.is_on is False and (given := choices.given()):
        raise UsageError(f"{given[0]} contradicts --no-sandbox: leave one out")
    return choices


def _list(values: Values, option: str) -> list[str] | None:
    """Return the values of a repeatable option, or None if it is not given. `none` is the empty list."""
    if not values.flag(option):
        return None
    return [text for text in values.all(option) if text.strip().lower() != allow_list.NONE]
