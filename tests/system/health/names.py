"""Asks which instance answers a request."""

from support.hosts import Host


def name_of(host: Host) -> str:
    return str(host.ask("status")["cluster"]["name"])
