"""The dynamic DNS approach: plain processes, and a name that resolves to the service's host.

One dnsmasq on the first server holds the records; another caches them on the clients' host.

Without that cache, a move's outage would be shorter, and every lookup would cross the network.
"""

from support.hosts import Host

from ..harness.lab import wait_listening
from ..report.approaches import TTL
from .approach import Application, Approach, Place
from .testbed import Testbed

# Ignore the machine's configuration and upstream servers.
_DNSMASQ = ["dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--log-facility=-"]
_DNSMASQ += ["--no-resolv", "--no-hosts"]


class Dns(Approach):
    tools = ("dnsmasq", "unshare", "mount")

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        self._authority = bed.servers[0]
        self._records = self._authority.work / "records"
        self._records.mkdir()
        for host, options in (
            (self._authority, [f"--hostsdir={self._records}", "--local=/test/", f"--local-ttl={TTL}"]),
            (bed.client, [f"--server=/test/{self._authority.address}"]),
        ):
            wait_listening(bed.start(host, [*_DNSMASQ, *options]).pid, 53)

    def endpoint(self, service: Application) -> str:
        return f"{service.name}.test.:{self.port}"

    def prepare(self, application: Application, host: Host) -> Place:
        if host is not self.bed.client:
            return Place(application, host)
        resolver = host.work / "resolv.conf"
        resolver.write_text("nameserver 127.0.0.1\n")
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return Place(application, host, ["unshare", "--mount", "sh", "-c", script, str(resolver)])

    def publish(self, place: Place, previous: Place | None) -> None:
        """Write the service's record. dnsmasq watches the directory, so it needs no signal."""
        name = place.application.name
        record, file = f"{place.host.address} {name}.test", str(self._records / name)
        self.bed.run(self._authority, "sh", "-c", 'echo "$0" >"$1"', record, file)
