"""The proxy approach: plain processes, and HAProxy on the clients' host with a loopback address for each service.

Clients can use one port for two services, but two servers of one host cannot share theirs. The PROXY protocol would not
let a server tell two clients of one host apart, because it passes on an address that both share.
"""

from ..harness.lab import wait_listening
from ..host.forwarders import HAPROXY_DEFAULTS
from .approach import SERVICES, Application, Approach, Place
from .testbed import Testbed

_OPTIONS = """\
    option splice-auto
global
    stats socket {api} level admin
"""
_SERVICE = """\
listen {name}
    bind {endpoint}
    server instance {address}:{port}
"""


class Proxy(Approach):
    tools = ("haproxy", "socat")
    port = 8001

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        self._api, config = bed.client.work / "haproxy.sock", bed.client.work / "haproxy.cfg"
        sections = (
            _SERVICE.format(name=app.name, endpoint=self.endpoint(app), address=bed.servers[0].address, port=self.port)
            for app in SERVICES
        )
        config.write_text(HAPROXY_DEFAULTS + _OPTIONS.format(api=self._api) + "".join(sections))
        wait_listening(bed.start(bed.client, ["haproxy", "-db", "-f", str(config)]).pid, 80)

    def endpoint(self, service: Application) -> str:
        return f"127.0.1.{service.number}:80"

    def publish(self, place: Place, previous: Place | None) -> None:
        """Update HAProxy through its runtime API, which takes effect without a reload or a health check's delay."""
        request = f"set server {place.application.name}/instance addr {place.host.address}"
        self.bed.run(self.bed.client, "sh", "-c", 'echo "$0" | socat - "UNIX-CONNECT:$1"', request, str(self._api))
