"""Starts a switch for `appswitch up`. Importing this module loads the code of all the switch's processes."""

import logging
import os
import time
from collections.abc import Mapping
from dataclasses import replace

from appswitch import assembly
from appswitch.cli import readiness, which_switch
from appswitch.cli.commands.join import warn_if_unreachable
from appswitch.cli.logout import logout_warning
from appswitch.cli.main import print_status, warn
from appswitch.cli.parsing.options import Values
from appswitch.cli.settings import already_up, saved, startup
from appswitch.cli.settings.sources import Config
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.launch import confine
from appswitch.linux import features
from appswitch.linux.features import FEATURES
from appswitch.linux.host import probe
from appswitch.switch import address_range, unserved_programs
from appswitch.switch import startup as daemon
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.settings.effective import Settings
from appswitch.switch.settings.spec import SwitchSpec
from appswitch.trap import core

#: Seconds to wait for another switch that is starting or stopping.
_LOCK_TIMEOUT = 15.0
_POLL_INTERVAL = 0.02


def start(values: Values, run_dir: RunDir, config: Config, uid: int, probed: Mapping[str, str] | None) -> int:
    """Start the switch unless it is up. A host that only now learns of its removal starts again, to use its token.

    `probed` is the result of `probe.missing`, if the caller has it.
    """
    if (lock := _lock_or_none(run_dir, uid)) is None:
        return already_up.apply(values, run_dir, config)
    message = f"The switch is up in {run_dir}."
    try:
        daemon.check_address_space()
        last_membership = startup.last_membership(config, run_dir, uid)
        last_options = last_membership.options if last_membership else {}
        merged = saved.merge(config, last_options, values.all("--reset"))
        settings = startup.with_cluster(startup.standalone(merged.config, run_dir, uid), merged.config)
        settings = replace(settings, missing=_missing_features(uid, probed), options=merged.options)
    except BaseException:
        remove_run_dir(run_dir, lock)
        raise
    if settings.cluster is not None:
        message += f" This host is {settings.cluster.name} in the cluster {settings.cluster.label}."
        if settings.cluster.secure or settings.cluster.enrollment:
            message += " Its traffic to other hosts is encrypted."
    else:
        already_up.warn_of_cluster_flags(values)
    message = " ".join([message, *saved.summary(merged, last_options)])
    if last_membership is not None and last_membership.drained:
        message += " This host is still drained: to undo that, run `appswitch undrain --host .`."
    if settings.cluster is not None and settings.cluster.serf is not None and not settings.cluster.serf.keys:
        message += f" Serf's gossip is unencrypted: anyone who reaches port {settings.cluster.serf.port} can join."
    if missing_guards := [name for name, _ in settings.missing if FEATURES[name].guard]:
        names = ", ".join(missing_guards)
        message += f" This kernel lacks features that confine hostile programs ({names}): see `appswitch status`."
    unserved_count = len(unserved_programs.running(run_dir, with_killed=True))
    has_range, in_cluster = SwitchSpec.network in merged.config.given, settings.cluster is not None
    host_networks = address_range.host_networks()
    if remark := address_range.startup_note(settings.network, host_networks, explicit=has_range, cluster=in_cluster):
        message += f" {remark}"
    if warning := logout_warning(run_dir.path):
        message += f" {warning}."
    if run_dir == paths.user_run_dir(os.environ, uid) and (denial := which_switch.access_denial(uid)):
        message += f" Note that {denial}."
    if core.load() == core.NOT_BUILT:  # pip, pipx and uv hide the messages of a build that succeeds
        warn(f"connecting is slower without the compiled core; {core.NOT_BUILT}")
    try:
        return _serve(settings, lock, merged.config, values.flag("--foreground"), message, unserved_count)
    except SwitchError:
        was_member = settings.rejoining and settings.cluster is not None and settings.cluster.secure
        if not (was_member and startup.returns_with_token(config, settings.membership_path)):
            raise
    return start(values, run_dir, config, uid, probed)


def _serve(settings: Settings, lock: int, config: Config, foreground: bool, message: str, unserved_count: int) -> int:
    """Start the switch, and print `message` once it is up. Exit then, unless it is in the foreground.

    Raises SwitchError.
    """
    run_dir, level = settings.run_dir, getattr(logging, config.log_level.upper())
    if not foreground:
        daemon.serve_in_background(settings, assembly.FEATURES, lock, level)
        if settings.rejoining:
            already_up.warn_if_isolated(run_dir)
        if (cluster := settings.cluster) and cluster.seeds and not (cluster.secure or cluster.enrollment):
            warn_if_unreachable(run_dir)
        if settings.gateway.wanted:
            already_up.warn_if_no_gateway(run_dir)
        if unserved_count and (causes := readiness.await_processes(run_dir, only="compiler")):
            raise SwitchError(
                "the switch has started and keeps running, but its adopted programs with --generator kernel cannot "
                f"connect; {'; '.join(causes)}"
            )
        print_status(message + unserved_programs.startup_note(run_dir, unserved_count))
        os._exit(0)  # the interpreter's shutdown would copy each page that it now shares with the switch

    def on_ready() -> None:
        print_status(message + unserved_programs.startup_note(run_dir, unserved_count))

    try:
        daemon.serve(settings, assembly.FEATURES, lock, level, on_ready)
    except SwitchError:
        remove_run_dir(run_dir, lock)
        raise
    return 0


def _missing_features(uid: int, probed: Mapping[str, str] | None) -> tuple[tuple[str, str], ...]:
    """Return the features that this kernel lacks. Raises SwitchError if the switch cannot work without one of them."""
    if confine.is_nested():
        raise SwitchError("a switch cannot run inside a program that is under AppSwitch: start it outside")
    try:
        missing = probe.missing() if probed is None else dict(probed)
    except OSError as error:
        raise SwitchError(
            f"cannot start a process ({error.strerror}): stop some other processes, then try again"
        ) from None
    if (refusal := missing.get(features.ACCESS)) is not None:
        raise SwitchError(refusal)
    for name, consequence in missing.items():
        if FEATURES[name].needed:
            raise SwitchError(f"this kernel has no {name} ({FEATURES[name].since}): {consequence}")
    if (refusal := missing.get(features.USER_NAMESPACES)) is not None:
        if uid != 0:
            raise SwitchError(refusal)
        missing[features.USER_NAMESPACES] = f"{FEATURES[features.USER_NAMESPACES].without}: {refusal}"
    return tuple(missing.items())


def _lock_or_none(run_dir: RunDir, uid: int) -> int | None:
    """Lock the run directory and return the descriptor, or None if a switch is already up there."""
    deadline = time.monotonic() + _LOCK_TIMEOUT
    while True:
        if client.is_up(run_dir, uid=uid):
            return None
        if (lock := daemon.lock_run_dir(run_dir, uid)) is not None:
            return lock
        if time.monotonic() > deadline:
            raise SwitchError(
                f"a switch holds {run_dir.lock} but does not answer: kill the process whose PID is in that file"
            )
        time.sleep(_POLL_INTERVAL)
