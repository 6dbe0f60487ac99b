"""`appswitch up`: start the switch."""

from __future__ import annotations

import logging
import os
import time
from dataclasses import replace

from appswitch.cli import already_up, config, plan, saved_settings, starting
from appswitch.cli.main import leave_out_features, tell
from appswitch.cli.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.cli.settings import JOIN, NODE_OPTIONS, SETTINGS, SWITCH_OPTIONS
from appswitch.launch import confine
from appswitch.linux import features, probe
from appswitch.linux.features import FEATURES
from appswitch.switch import address_range, client, daemon, membership, unserved_programs
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.paths import RunDir, SwitchError

#: Seconds that another switch, on its way up or down, is waited for.
_PATIENCE = 15.0
_POLL = 0.02
_RESET = Option(
    "--reset",
    "NAME",
    "do not restore this option of the last start, such as gateway; or all",
    (*(option.name.removeprefix("--") for option in SWITCH_OPTIONS), saved_settings.ALL),
    many=True,
)


def main(values: Values) -> int:
    uid = os.geteuid()
    leave_out_features()
    run_dir = client.home(values.one("--run-dir"), os.environ, uid)
    settings = config.collect(values, os.environ, uid)
    _check_usage(values)
    lock = _lock_or_none(run_dir, uid)
    if lock is None:
        return already_up.main(values, run_dir, settings)
    line = f"The switch is up in {run_dir}."
    try:
        daemon.check_address_space()
        last = plan.last_membership(settings, membership.memory_path(run_dir, os.environ, uid))
        saved = last.options if last else {}
        merged = saved_settings.merge(settings, saved, values.all("--reset"))
        settings = merged.settings
        switch = plan.member(plan.switch(settings, run_dir, uid), settings)
        switch = replace(switch, missing=_missing(uid), options=merged.options)
    except BaseException:
        remove_run_dir(run_dir, lock)
        raise
    if switch.cluster is not None:
        line += f" This host is {switch.cluster.name} in the cluster {switch.cluster.label}."
    else:
        already_up.warn_of_cluster_flags(values)
    line = " ".join([line, *saved_settings.summary(merged, saved)])
    if last is not None and last.drained:
        line += " This host is still drained: `appswitch undrain --host .` ends that."
    if switch.cluster is not None and switch.cluster.serf is not None and not switch.cluster.serf.keys:
        line += f" Serf's members are listed unencrypted: whoever reaches port {switch.cluster.serf.port} gets in."
    if guards := [name for name, _ in switch.missing if FEATURES[name].guard]:
        line += f" This kernel lacks what holds hostile programs ({', '.join(guards)}): see `appswitch status`."
    left = len(unserved_programs.living(run_dir))
    if remark := address_range.remark(
        switch.network, address_range.taken(), asked=plan.has_range(settings), cluster=switch.cluster is not None
    ):
        line += f" {remark}"
    if logout := starting.at_logout(run_dir.path):
        line += f" {logout}."
    level = getattr(logging, (settings.one("log-level") or "info").upper())
    if not values.flag("--foreground"):
        daemon.serve_in_background(switch, lock, level)
        if switch.rejoining:
            already_up.warn_if_isolated(run_dir)
        return tell(line + unserved_programs.remark(run_dir, left))

    def ready() -> None:
        tell(line + unserved_programs.remark(run_dir, left))

    try:
        daemon.serve(switch, lock, level, ready)
    except SwitchError:
        remove_run_dir(run_dir, lock)
        raise
    return 0


def _check_usage(values: Values) -> None:
    for option in (*SETTINGS, _RESET):
        if values.flag("--keep-settings") and values.flag(option.name):
            raise UsageError(f"--keep-settings and {option.name} exclude each other")


def _missing(uid: int) -> tuple[tuple[str, str], ...]:
    """The features that this kernel lacks. SwitchError when there is no use in a switch without one of them."""
    if confine.is_nested():
        raise SwitchError("a switch cannot be of use inside a program that is under AppSwitch: start it outside")
    try:
        found = probe.missing()
    except OSError as error:
        raise SwitchError(f"cannot start a process ({error.strerror}): end some others, then try again") from None
    if (refusal := found.get(features.ACCESS)) is not None:
        raise SwitchError(refusal)
    for name, without in found.items():
        if FEATURES[name].needed:
            raise SwitchError(f"this kernel has no {name} ({FEATURES[name].since}): {without}")
    if (refusal := found.get(features.USER_NAMESPACES)) is not None:
        if uid != 0:
            raise SwitchError(refusal)
        found[features.USER_NAMESPACES] = f"{FEATURES[features.USER_NAMESPACES].without}: {refusal}"
    return tuple(found.items())


def _lock_or_none(run_dir: RunDir, uid: int) -> int | None:
    """The lock of the run directory; None when a switch is up there."""
    deadline = time.monotonic() + _PATIENCE
    while True:
        connection = client.connect(run_dir, uid=uid)
        if connection is not None:
            with connection:
                return None
        lock = daemon.occupy(run_dir, uid)
        if lock is not None:
            return lock
        if time.monotonic() > deadline:
            raise SwitchError(
                f"a switch holds {run_dir.lock} but does not answer: end the process whose number is in that file"
            )
        time.sleep(_POLL)


COMMAND = Command(
    "up",
    "[OPTIONS]",
    "Start the switch in the background; returns when it serves. If it is up already, check its settings.",
    (
        Option("--foreground", "", "stay in the foreground and log to standard error"),
        Option("--upgrade", "", "have this version replace the one that is up; programs do not notice"),
        Option("--keep-settings", "", "if a switch is up, do not compare it with the file and the environment"),
        _RESET,
        *NODE_OPTIONS,
        JOIN,
        *SWITCH_OPTIONS,
        config.CONFIG,
        RUN_DIR,
    ),
    main,
    """
With --node-interface, --advertise or --join the switch is a member of a cluster: its programs and those of the other
hosts find each other. The first host's `up` makes the cluster and its key, `appswitch token` prints what the others
need, and --join returns when this host is a member, or says why it is not (exit code 1; nothing stays). The key and
the token are secrets; the switch keeps the key in a file of mode 0600, and the next `up` comes back to the cluster.
It then restores the host's drain and the options of the last start; give a new value or --reset NAME to change one.
With --serf it is a member of a Serf cluster, too, whose agents see it live and die; `appswitch members` shows them.
They get to know nothing else of the cluster, and nothing that they say is believed in it.
--upgrade keeps the running switch's settings, its programs and their connections; when the new version cannot take
over, the switch goes on as before (exit code 1). With no switch up, one is started.
A running switch can join a cluster and add --metrics. Any other setting that differs from its own is an error (exit
code 1), also with --upgrade: `appswitch down`, then `up`, applies it.
Settings may stand in the environment or a file: see `appswitch config --help`.""",
)
