"""Adds a scripted proxy to the internet of `system.grants.world`, whose DNS server knows no name below `far`."""

import contextlib

from system.grants.world import GIT4
from system.proxy.scripted_proxy import ScriptedProxy

PROXY4, PROXY6, PORT = "203.0.113.80", "2001:db8::80", 3128
URL = f"http://proxy.test:{PORT}"


@contextlib.contextmanager
def scripted_proxy(internet):
    """It listens at both of its addresses, and on the first host's localhost."""
    internet.records |= {"proxy.test": [PROXY4], "proxy.corp.test": [PROXY6], "four.test": [GIT4]}
    with contextlib.closing(ScriptedProxy()) as proxy:
        for address in (PROXY4, PROXY6):
            internet.add_address(address)
            proxy.listen(internet.outside, address, PORT)
        proxy.listen(internet[0].namespace, "127.0.0.1", PORT)
        yield proxy


def flows(host, client):
    """Return the latest flow of a client to each name or address."""
    rows = host.cli("flows", f"--from={client}", "-o", "json")
    return {row["dns_name"] or row["destination"]: row for row in rows}
