"""`appswitch config show`: lists each setting of `appswitch up` with its value and its source."""

import os

from appswitch.cli.main import warn
from appswitch.cli.output.formatting import report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.cli.settings import saved, startup
from appswitch.cli.settings.file import SYSTEM_PATH
from appswitch.cli.settings.sources import CONFIG, OPTION_GROUPS, collect
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.switch.settings.spec import SETTINGS

#: The settings whose effective defaults are shown. Some of them depend on the host or on other settings.
_COMPUTED_DEFAULTS = {"egress", "egress-gateway", "gateway-connections", "per-user", "socket-mode", "workers"}


def _show(values: Values, _: list[str]) -> int:
    uid = os.geteuid()
    config = collect(values, os.environ, uid)
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid)
    try:
        membership = startup.last_membership(config, run_dir, uid)
    except SwitchError as error:
        warn(str(error))
    else:
        config = saved.merge(config, membership.options if membership else {}).config
    startup.check_interfaces(config)
    run_dir_source = "environment APPSWITCH_RUN_DIR" if os.environ.get("APPSWITCH_RUN_DIR") else "default"
    if values.one("--run-dir"):
        run_dir_source = "flag --run-dir"
    entries: dict[str, tuple[object, str]] = {"run-dir": (str(run_dir), run_dir_source)}
    effective = startup.with_host_defaults(config, uid).comparable()
    for setting, source in config.sources.items():
        texts = config.given.get(
            setting, effective[setting.key] if setting.key in _COMPUTED_DEFAULTS else setting.default
        )
        visible = ["(a secret)" if setting.parser.is_secret(text) else text for text in texts]
        entries[setting.key] = (visible if setting.many else next(iter(visible), None), source.description)
    document = [{"name": key, "value": value, "from": source} for key, (value, source) in sorted(entries.items())]
    rows = [(key, value, source) for key, (value, source) in sorted(entries.items())]
    return report(values, document, ("NAME", "VALUE", "FROM"), rows)


_SHOW = Subcommand(
    "show",
    "",
    "show each setting, its value and its source",
    _show,
    "Show each setting of `appswitch up`, its value and its source. It takes the same settings as options.",
    (*SETTINGS.values(), CONFIG, OUTPUT),
    examples=("", "--config test.toml -o json"),
    common_options="--config --output",
    option_groups=OPTION_GROUPS,
    details="""
A setting that `up` would reject is an error here too, with its location. FROM is `saved` for what a cluster member
restores from its last start: see `appswitch up --help`.

JSON: [{name, value (a text, a list for what may be repeated, or null), from}].""",
)
COMMAND = ParentCommand(
    "config",
    "Show the settings of `appswitch up`, which come from flags, the environment and a file.",
    (_SHOW,),
    (RUN_DIR,),
    f"""
Flags override the environment (APPSWITCH_NODE_INTERFACE and so on, lists with commas), which overrides the file,
which overrides the defaults. The file uses the names of the flags:

    node-interface = "eth0"
    gossip-port = 7942
    share = ["db-*"]
    socket-mode = 0o660

The file is the one in --config or $APPSWITCH_CONFIG. The default is {SYSTEM_PATH} for root, and
$XDG_CONFIG_HOME/appswitch/appswitch.toml (~/.config/…) for other users. Give it mode 0600 if it holds a token or
Serf's key.""",
)
