"""Writes the file that programs see as /etc/resolv.conf, and keeps it in step with the host's."""

import ipaddress
import logging
import os
import socket
import time

from appswitch.dns import resolv_conf
from appswitch.model.virtual_ip import resolver_address

FILE_NAME = "resolv.conf"
#: Seconds for which the longer timeout stays in the file after the relay's backlog has become short.
EXTENSION_TIME = 10.0

log = logging.getLogger("appswitch.relay")


class ResolverFile:
    """The programs' resolv.conf: the switch's resolver and `domain`, with other settings from the file `host`."""

    def __init__(self, run_dir: str, domain: str, virtual_range: str, host: str = resolv_conf.HOST_PATH) -> None:
        self._path, self._domain = os.path.join(run_dir, FILE_NAME), domain
        self._nameserver = resolver_address(ipaddress.IPv4Network(virtual_range))
        self._host = resolv_conf.ResolvConfWatcher(host)
        self._written: resolv_conf.ResolvConf | None = None
        #: Until when the file has the longer timeout, or 0.
        self._extended_until = 0.0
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

    def extend_timeout(self) -> None:
        """Let the lookups that start now wait as long as the C library allows, because the relay has a backlog.

        Those for a silent server still fail in time, since the relay itself applies the host's timeout.
        """
        was_extended = self._extended_until
        self._extended_until = time.monotonic() + EXTENSION_TIME
        if not was_extended:
            self._written = None
            self.refresh()

    def refresh(self) -> resolv_conf.ResolvConf:
        """Return the host's current configuration, and rewrite the programs' file if that has changed."""
        current = self._host.current()
        if self._extended_until and self._extended_until <= time.monotonic():
            self._extended_until = 0.0
            self._written = None
        if current is not self._written:
            self._written, self.search = current, resolv_conf.search_domains(current, socket.gethostname())
            try:
                text = resolv_conf.compose(current, self._nameserver, self._domain, socket.gethostname())
                if self._extended_until:
                    text += f"options timeout:{resolv_conf.MAX_TIMEOUT}\n"
                resolv_conf.overwrite(self._path, text)
            except OSError as error:
                log.error("programs do not see what the host's %s says now: %s", resolv_conf.HOST_PATH, error)
        return current
