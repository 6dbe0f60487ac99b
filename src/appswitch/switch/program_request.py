"""Validates a request to register a program: its options (`ProgramSpec`), command line and user. It does no I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from appswitch.model.apps import app_tags, forwarding, opening
from appswitch.model.identity import MAX_TAG_COUNT, Refusal, Tags, check_address, check_name, check_tags
from appswitch.model.options import (
    allow_list,
    exposure,
    health,
    host_ports,
    links,
    no_proxy,
    proxy,
    proxy_variables,
    proxy_warnings,
    publication,
)
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.model.options.proxy import Proxies, ProxyServer
from appswitch.model.options.publication import GatewayPort
from appswitch.trap.options import ALLOW, ALWAYS, DENY, KERNEL, NEVER, PTRACE, SECCOMP, UNIX, ProgramOptions, WaitFor
from appswitch.util.text.annotated import fields_of
from appswitch.util.text.number import whole

#: The maximum number of characters of a command line that are stored for `appswitch ps`.
MAX_COMMAND_LENGTH = 4096
#: HOST_NAME_MAX of <limits.h>.
_MAX_HOSTNAME = 64
MAX_WAIT_FOR = 64
MAX_EXPOSURES = 64
_MAX_GATEWAYS, _MAX_GATEWAY_NAME = 64, 128


@dataclass(frozen=True, slots=True)
class ProgramRequest:
    """A validated request of `appswitch run`. `user` is set if the program runs as another user than the caller."""

    name: str | None
    ip: bytes | None
    tags: Tags
    options: ProgramOptions
    argv: tuple[str, ...]
    user: int | None = None
    hostname: str | None = None
    #: Whether `--egress` and `--transport` were given. Otherwise the host's defaults apply.
    chose_egress: bool = False
    chose_transport: bool = False
    #: Whether `--egress-proxy` was given, even as `none`.
    chose_proxy: bool = False
    proxy_password: str = field(default="", repr=False)


def check_request(message: Mapping[str, Any], argv: Sequence[str] = (), user: int | None = None) -> ProgramRequest:
    """Validate the `ProgramSpec` in a `register` message. Raises Refusal if it is invalid."""
    spec = ProgramSpec.from_request(message)
    if len(spec.tags) > MAX_TAG_COUNT:
        raise Refusal(f"{len(spec.tags)} tags are too many: give at most {MAX_TAG_COUNT}")
    tags, options = check_tags(spec.tags), _options(spec)
    if (server := _proxy_server(spec, message.get("proxy_password", ""))) is not None or options.egress_allow:
        options = replace(options, proxies=_proxies(server, message))
    if outside_links := links.outside_aliases(spec.link, is_part=bool(app_tags.file_digests(tags))):
        options = replace(options, outside_links=outside_links)
    if options.generator == KERNEL:
        _check_kernel(options)
    if options.io_uring:
        _check_io_uring(options)
    if options.trap_epoll == ALWAYS and options.restart_calls == NEVER and options.generator != PTRACE:
        raise Refusal(
            "--trap-epoll cannot be used with --restart-calls never, because a signal could make epoll_ctl() fail: "
            "leave one of them out"
        )
    if options.forward and app_tags.file_digests(tags):
        raise Refusal(forwarding.NOT_FOR_PARTS)
    anonymous = spec.name is None and spec.ip is None
    if spec.expose and anonymous:
        raise Refusal("--expose publishes a service, and a program without a name offers none: give it one with --name")
    if len(spec.hostname or "") > _MAX_HOSTNAME:
        raise Refusal(f"a hostname has {_MAX_HOSTNAME} characters at most: give a shorter one with --hostname=NAME")
    hostname = None if spec.hostname is None else check_name(spec.hostname)
    name = hostname if anonymous else spec.name
    if options.open and name is None:
        raise Refusal(opening.NEEDS_NAME)
    return ProgramRequest(
        None if name is None else check_name(name),
        None if spec.ip is None else check_address(spec.ip),
        tags,
        options,
        _truncate_argv(argv),
        user,
        hostname,
        ProgramSpec.egress in spec.given,
        ProgramSpec.transport in spec.given,
        ProgramSpec.egress_proxy in spec.given,
        message.get("proxy_password", ""),
    )


def option_warnings(options: ProgramOptions) -> list[str]:
    """Return warnings about a program's options, once the switch's defaults are filled in."""
    is_closed_sandbox = options.sandbox and options.enforces_allow_list and options.egress_allow == allow_list.NONE
    if options.egress_allow and options.egress == DENY and not is_closed_sandbox:
        option = "--egress-audit" if options.egress_audit else "--egress-allow"
        return [f"{option} allows nothing, because this program also has --egress deny: give it --egress allow"]
    return proxy_warnings.at_start(
        options.proxies, options.egress_allow, options.host_port, is_audit=options.egress_audit
    )


def _options(spec: ProgramSpec) -> ProgramOptions:
    if len(spec.wait_for) > MAX_WAIT_FOR:
        raise Refusal(f"--wait-for: give at most {MAX_WAIT_FOR} names, as NAME or NAME:PORT")
    if len(spec.expose) > MAX_EXPOSURES:
        raise Refusal(f"--expose: give at most {MAX_EXPOSURES}, each as HOSTPORT:PORT")
    at = _gateway_names(spec.at)
    if not at and any(text.lower().endswith("/udp") for text in spec.expose):
        raise Refusal("--expose publishes UDP at gateways only: add --at gateways")
    converted: dict[str, Any] = {
        "health": health.check_of(spec),
        "wait_for": tuple(map(_wait_for, spec.wait_for)),
        "health_cut": None if spec.health_cut == ProgramSpec.health_cut.default else spec.health_cut,
        "expose": () if at else tuple(dict.fromkeys(map(exposure.parse, spec.expose))),
        "publish": _gateway_ports(spec.expose) if at else (),
        "at": at,
        "open": opening.check(map(opening.parse, spec.open)),
        "link": links.parse(spec.link),
        "egress_allow": _allow_list(spec.egress_allow) if _has_allow_list(spec) else "",
        "host_port": _host_ports(spec.host_port),
        "generator": SECCOMP if spec.generator == ProgramSpec.generator.default else spec.generator,
        "trap_epoll": spec.trap_epoll if ProgramSpec.trap_epoll in spec.given else NEVER,
    }
    as_parsed = (field.key for field in FIELDS if field.key in fields_of(ProgramOptions) and field.key not in converted)
    return ProgramOptions(**{key: getattr(spec, key) for key in as_parsed}, **converted)


def _has_allow_list(spec: ProgramSpec) -> bool:
    """Return whether the program gets a list. A sandbox gets an empty one, unless it was given `--egress allow`."""
    if spec.egress_allow or spec.egress_audit:
        return True
    return spec.sandbox and spec.given.get(ProgramSpec.egress) != ALLOW


@lru_cache(maxsize=1)  # the parts of an application often have the same long list
def _allow_list(values: tuple[str, ...]) -> str:
    try:
        return allow_list.normalize(values)
    except ValueError as error:
        raise Refusal(f"--egress-allow {error}") from None


def _proxy_server(spec: ProgramSpec, password: str) -> ProxyServer | None:
    try:
        server = None if spec.egress_proxy is None else proxy.parse_option(spec.egress_proxy)
    except ValueError as error:
        raise Refusal(f"--egress-proxy {error}") from None
    if len(password) > proxy.MAX_PASSWORD_LENGTH:
        raise Refusal(f"a proxy's password has at most {proxy.MAX_PASSWORD_LENGTH} characters: choose a shorter one")
    try:
        proxy.check_password(server, has_password=bool(password))
    except ValueError as error:
        raise Refusal(str(error)) from None
    return server


def _proxies(server: ProxyServer | None, message: Mapping[str, Any]) -> Proxies:
    """Combine the proxy of `--egress-proxy` with what the program's environment says."""
    known = proxy_variables.servers(message.get("known_proxies", ()))
    proxies = Proxies(known, server, no_proxy=no_proxy.normalize(message.get("no_proxy", "")))
    return proxies if server is None else proxies.knowing(server)


def _host_ports(texts: Sequence[str]) -> host_ports.HostPorts:
    try:
        return host_ports.parse(texts)
    except ValueError as error:
        raise Refusal(f"--host-port {error}") from None


def _gateway_names(values: Sequence[str]) -> tuple[str, ...]:
    """Parse the values of --at, which say at which gateways --expose publishes."""
    names = {name.strip() for value in values for name in value.split(",")}
    are_valid = all(0 < len(name) <= _MAX_GATEWAY_NAME and name.isprintable() for name in names)
    if len(names) > _MAX_GATEWAYS or not are_valid:
        raise Refusal(f"--at takes `{publication.ALL}`, or up to {_MAX_GATEWAYS} names that `appswitch members` shows")
    return (publication.ALL,) if publication.ALL in map(str.lower, names) else tuple(sorted(names))


def _gateway_ports(texts: Sequence[str]) -> tuple[GatewayPort, ...]:
    if not (ports := tuple(dict.fromkeys(map(publication.parse, texts)))):
        raise Refusal("--at says where --expose publishes: add --expose GATEWAYPORT:PORT")
    if len({port.name for port in ports}) < len(ports):
        raise Refusal("--expose takes a port of the gateways twice: give each once")
    return ports


def _check_kernel(options: ProgramOptions) -> None:
    """Raise Refusal for an option that `--generator kernel` (BPF decides, not a worker) cannot guarantee."""
    for used, option, reason in (
        (options.sandbox, "--sandbox", "the program keeps the host's network"),
        (options.egress == DENY, "--egress deny", "the program keeps the host's network (a policy can restrict it)"),
        (options.egress_audit, "--egress-audit", "the program keeps the host's network"),
        (options.egress_allow, "--egress-allow", "the program keeps the host's network"),
        (options.proxies.used, "--egress-proxy", "the program keeps the host's network"),
        (options.host_port, "--host-port", "its hooks cannot tell the machine's ports from other programs'"),
        (options.forward, "--forward", "its listeners are sockets of the host"),
        (options.wait_for, "--wait-for", "the kernel cannot hold a connect() back"),
        (options.trap_epoll == ALWAYS, "--trap-epoll", "its connects need no search of its epolls"),
        (options.transport == UNIX, "--transport unix", "its connections are always TCP"),
        (options.balance == "least-connections", "--balance least-connections", "the kernel does not count them"),
    ):
        if used:
            raise Refusal(f"--generator kernel cannot be used with {option}, because {reason}: leave one of them out")


def _check_io_uring(options: ProgramOptions) -> None:
    """Raise Refusal for an option whose guarantees a ring would break, or with which no ring can be handed over."""
    for used, option, reason in (
        (options.sandbox, "--sandbox", "rings expose too much of the kernel for a sandbox: leave one of them out"),
        (
            options.generator == PTRACE,
            "the ptrace generator",
            "a tracer cannot pass a ring to the program: leave the option out, or run it where seccomp is available",
        ),
        (options.trap_epoll == ALWAYS, "--trap-epoll", "a ring changes epolls without a trap: leave one of them out"),
    ):
        if used:
            raise Refusal(f"--io-uring cannot be used with {option}, because {reason}")


def _wait_for(text: str) -> WaitFor:
    """Parse NAME or NAME:PORT. The service's address is filled in later."""
    name, colon, port = text.partition(":")
    number = whole(port, 1, 65535) if colon else 0
    if number is None:
        raise Refusal(f"--wait-for takes NAME or NAME:PORT with a port from 1 to 65535, not {text[:80]!r}")
    try:
        return WaitFor(check_name(name), number, b"")
    except Refusal as refusal:
        raise Refusal(f"--wait-for: {refusal}") from None


def _truncate_argv(argv: Sequence[str]) -> tuple[str, ...]:
    """Truncate a command line for storage, and escape it, because an argument may contain any bytes."""
    arguments, remaining = [], MAX_COMMAND_LENGTH
    for argument in argv:
        text = argument[:remaining].encode(errors="backslashreplace").decode()
        if len(argument) > remaining:
            arguments.append(text + "…")
            break
        arguments.append(text)
        remaining -= len(argument) + 1
        if remaining < 0:
            break
    return tuple(arguments)
