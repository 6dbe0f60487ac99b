"""`appswitch up`: starts the switch (`new_switch.py`), or checks one that is running (`settings/already_up.py`)."""

import gc
import os

from appswitch.cli import which_switch
from appswitch.cli.main import disable_features
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.cli.settings import already_up, saved
from appswitch.cli.settings.sources import CONFIG, OPTION_GROUPS, Config, collect
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.process import own_arguments
from appswitch.switch.settings.spec import CLUSTER_SETTINGS, SETTINGS, SWITCH_SETTINGS, ClusterSpec
lazy from appswitch.cli import new_switch
lazy from appswitch.launch import confine
lazy from appswitch.linux.host import probe

_RESET = Option(
    "--reset",
    "NAME",
    "do not restore this option of the last start, such as gateway; or all",
    (*(setting.key for setting in SWITCH_SETTINGS), saved.ALL),
    many=True,
)


def main(values: Values) -> int:
    uid = os.geteuid()
    disable_features()
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid)
    config = collect(values, os.environ, uid)
    own_arguments.hide(config.secrets())  # the switch's processes inherit the command line
    for option in (*SETTINGS.values(), _RESET):
        if values.flag("--keep-settings") and values.flag(option.name):
            raise UsageError(f"--keep-settings and {option.name} are mutually exclusive")
    if values.flag("--unencrypted") and config.cluster.secure:
        raise UsageError(f"--unencrypted contradicts {config.sources[ClusterSpec.secure].location}: remove one of them")
    if client.is_up(run_dir, uid=uid):
        return already_up.apply(values, run_dir, config)
    if values.flag("--upgrade") and which_switch.defaults_to_system(values, uid):
        raise SwitchError(
            "your commands use root's switch, which only root can upgrade: run `sudo appswitch up --upgrade`, or add "
            "--switch own to start a switch of your own"
        )
    return _start(values, run_dir, config, uid)


def _start(values: Values, run_dir: RunDir, config: Config, uid: int) -> int:
    """Import the switch while another process probes the kernel, and then start it."""
    gc.disable()  # as in `__main__`: imports create many objects, but hardly any garbage

    try:
        await_probes = None if confine.is_nested() else probe.start()
    except OSError:  # `new_switch` tries again, and reports the cause
        await_probes = None

    start = new_switch.start  # this is the first use, and so the import
    gc.freeze()
    gc.enable()
    return start(values, run_dir, config, uid, await_probes() if await_probes else None)


COMMAND = Command(
    "up",
    "[OPTIONS]",
    "Start the switch in the background, and wait until it is ready. If it is already up, check its settings.",
    (
        Option("--foreground", "", "stay in the foreground and log to standard error"),
        Option("--upgrade", "", "replace the running version with this one, without interrupting programs"),
        Option("--keep-settings", "", "if a switch is up, do not compare it with the file and the environment"),
        _RESET,
        *CLUSTER_SETTINGS,
        *SWITCH_SETTINGS,
        CONFIG,
        RUN_DIR,
    ),
    main,
    """
With --node-interface, --advertise or --join, the switch is a member of a cluster, and programs on all its hosts
find each other. The first host's `up` creates the cluster and its key, and `appswitch token` prints what the others
need. --join returns when this host is a member; otherwise it says why, leaves nothing behind, and exits with 1.
A new cluster is secure: its hosts have certificates, and its traffic is encrypted (see `appswitch trust`). That needs
root and WireGuard's tools. With --unencrypted, or on a loopback address, it needs neither and encrypts no data.
The key and the token are secrets. The switch saves the key in a file of mode 0600, so the next `up` rejoins the
cluster. It also restores the host's drain and the options of the last start. Give a new value or --reset NAME to
change one.

With --serf it also joins a Serf cluster, whose agents see whether it is alive; `appswitch members` lists them. They
learn nothing else about the cluster, and nothing that they say is trusted.

--upgrade keeps the running switch's settings, programs and connections. If the new version cannot take over, the
old one keeps running, and the exit code is 1. It is 0 only once every process of the new version serves. If no switch
is up, one is started. Only root can upgrade root's switch.

A running switch can join a cluster, add --metrics, and change --tunnel-mtu and --tunnel-ports. Any other setting that
differs from its own is an error (exit code 1), even with --upgrade. Run `appswitch down` and then `up` to apply it.
Settings can also come from the environment or a file: see `appswitch config --help`.""",
    common_options=(
        "--foreground --upgrade --config --node-interface --unencrypted --join --node-name --gateway --metrics "
        "--log-level"
    ),
    option_groups={"Starting": "--foreground --upgrade --keep-settings --reset --config", **OPTION_GROUPS},
)
