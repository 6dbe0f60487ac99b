"""Writes the file that programs see as /etc/resolv.conf, and keeps it in step with the host's."""

from __future__ import annotations

import ipaddress
import logging
import os
import socket

from appswitch.dns import resolv_conf
from appswitch.model.virtual_ip import resolver_address

FILE_NAME = "resolv.conf"

log = logging.getLogger("appswitch.relay")


class ResolverFile:
    """The programs' resolv.conf: the switch's resolver and `domain`, with other settings from the file `host`."""

    def __init__(self, run_dir: str, domain: str, virtual_range: str, host: str = resolv_conf.HOST_PATH) -> None:
        self._path, self._domain = os.path.join(run_dir, FILE_NAME), domain
        self._nameserver = resolver_address(ipaddress.IPv4Network(virtual_range))
        self._host = resolv_conf.ResolvConfWatcher(host)
        self._written: resolv_conf.ResolvConf | None = None
        #: The host's search domains, as of the last refresh.
        self.search: list[str] = []

    @property
    def host_path(self) -> str:
        """The host's file, as of the last refresh."""
        return self._host.path

    def search_domains(self) -> list[str]:
        """Return the host's current search domains."""
        self.refresh()
        return self.search

    def refresh(self) -> resolv_conf.ResolvConf:
        """Return the host's current configuration, and rewrite the programs' file if that has changed."""
        current = self._host.current()
        if current is not self._written:
            self._written, self.search = current, resolv_conf.search_domains(current, socket.gethostname())
            try:
                text = resolv_conf.compose(current, self._nameserver, self._domain, socket.gethostname())
                resolv_conf.overwrite(self._path, text)
            except OSError as error:
                log.error("programs do not see what the host's %s says now: %s", resolv_conf.HOST_PATH, error)
        return current
