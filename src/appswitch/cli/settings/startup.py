"""Works out the settings that a new switch starts with, from the given ones, this host and its saved membership."""

import os
from dataclasses import replace

from appswitch.cli.main import warn
from appswitch.cli.settings.sources import Config
from appswitch.cluster import underlay
from appswitch.cluster.router import membership
from appswitch.cluster.token import encode
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.secure.files import trust_file
from appswitch.launch import password_file
from appswitch.linux.host import cpus
from appswitch.linux.network import addresses
from appswitch.model.options import proxy
from appswitch.model.options.exposure import ANY4, ANY6
from appswitch.model.serving.placement import MAX_DEFAULT_WORKERS
from appswitch.switch import address_range
from appswitch.switch.settings.cluster import default_host_name, resolve_membership
from appswitch.switch.settings.effective import Settings
from appswitch.switch.settings.parsers import group_id
from appswitch.switch.settings.spec import SWITCH_SETTINGS, ClusterSpec, SwitchSpec

_ROOT_SOCKET_GROUP = "appswitch"


def with_host_defaults(spec: SwitchSpec, uid: int) -> SwitchSpec:
    """Fill in the defaults that depend on this host: the workers, and who may use the control socket."""
    defaults = SwitchSpec({}).with_value(SwitchSpec.workers, min(cpus.usable(), MAX_DEFAULT_WORKERS))
    if uid == 0 and SwitchSpec.socket_mode not in spec.given and group_id(_ROOT_SOCKET_GROUP) is not None:
        defaults = defaults.with_value(SwitchSpec.socket_gid, _ROOT_SOCKET_GROUP)
    if SwitchSpec.socket_gid in (*spec.given, *defaults.given):
        defaults = defaults.with_value(SwitchSpec.socket_mode, "0660")
    return SwitchSpec({**defaults.given, **spec.given})


def standalone(config: Config, run_dir: RunDir, uid: int) -> Settings:
    """Return the settings of a switch that is in no cluster yet. Raises SwitchError if they contradict each other."""
    for setting in SWITCH_SETTINGS:
        if setting.needs_gateway and config.texts(setting) and not config.ingress:
            raise config.error(setting, "it requires an ingress gateway: add --gateway, or remove it")
    _check_proxy(config)
    membership_file = paths.membership_file(run_dir, os.environ, uid)
    given = with_host_defaults(config, uid).given
    workers_on_demand = SwitchSpec.workers not in config.given
    return Settings(given, run_dir, membership_file, workers_on_demand)


def _check_proxy(config: Config) -> None:
    """Raise SwitchError unless the proxy has both a user and a readable password, or neither."""
    if config.proxy_server is None:  # a saved password file must not keep `none` from taking effect
        return
    path = config.egress_proxy_password_file
    try:
        proxy.check_password(config.proxy_server, has_password=path is not None)
    except ValueError as error:
        raise SwitchError(str(error)) from None
    try:
        warnings = [] if path is None else password_file.read(path, may_wait=False).warnings
    except ValueError as error:
        raise config.error(SwitchSpec.egress_proxy_password_file, f"it {error}") from None
    for warning in warnings:
        warn(warning)


def with_cluster(settings: Settings, config: Config) -> Settings:
    """Add the requested cluster, or else the saved one, and choose the virtual range. Raises SwitchError."""
    last, has_range = membership.load(settings.membership_path), SwitchSpec.network in config.given
    network = config.network if has_range else address_range.first_free(address_range.host_networks())
    if last is None and not config.cluster.wants_cluster:
        if settings.gateway.wanted:
            role = SwitchSpec.ingress if config.ingress else SwitchSpec.egress_gateway
            raise config.error(role, "a gateway is a member of a cluster: add --join TOKEN, or --node-interface")
        return settings.with_value(SwitchSpec.network, network)
    check_interfaces(config)
    member = resolve_membership(config.cluster, last, lambda: default_host_name(settings.run_dir), network)
    settings = settings.with_value(SwitchSpec.network, network if has_range else address_range.of_cluster(member.label))
    rejoining = member.continues(last)
    if member.secure and (token := config.cluster.token) and returns_with_token(config, settings.membership_path):
        member, rejoining = replace(member, enrollment=encode(token)), False  # the router checks why it was removed
    # A token in the settings file has done its job after the first join, and must not delay or stop a boot.
    must_join = config.cluster.token is not None and not (rejoining and config.is_from_file(ClusterSpec.token))
    return replace(settings, cluster=member, must_join=must_join, rejoining=rejoining)


def returns_with_token(config: Config, membership_path: str) -> bool:
    """Return whether this host knows that it was removed from a secure cluster, and has a token to join again."""
    if (token := config.cluster.token) is None or not token.pin:
        return False
    return (stored := trust_file.load(membership_path)) is not None and stored.is_removed


def last_membership(config: Config, run_dir: RunDir, uid: int) -> membership.Membership | None:
    """Return the saved membership, unless a token names another cluster. Raises SwitchError if the file is damaged."""
    last, token = membership.load(paths.membership_file(run_dir, os.environ, uid)), config.cluster.token
    return None if last and token and token.label != last.label else last


def check_interfaces(config: Config) -> None:
    """Raise SwitchError if a setting names an interface or an address that this host does not have."""
    for setting in (ClusterSpec.interface, SwitchSpec.ingress):
        for wanted in config.texts(setting):
            try:
                if setting is ClusterSpec.interface or wanted not in (ANY4, ANY6):
                    underlay.choose(wanted, addresses.assigned())
            except underlay.NoAddress as error:
                raise config.error(setting, str(error)) from None
