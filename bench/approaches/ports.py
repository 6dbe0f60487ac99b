"""The per-application ports approach: plain processes, identified by their host's address and a dedicated port."""

from .approach import Application, Approach


class Ports(Approach):
    port = 8001

    def endpoint(self, service: Application) -> str:
        return f"{self.bed.servers[0].address}:{self.port}"
