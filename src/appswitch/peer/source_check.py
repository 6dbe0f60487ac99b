"""In a secure cluster, checks a header's client against its source address, which WireGuard ties to one host."""

from appswitch.model.policy.party import Party
from appswitch.model.secure import tunnel
from appswitch.peer.header.refused import Unauthenticated
from appswitch.table.store import Table


def check_source(table: Table, address: str, client: Party | None, *, opens: bool = True) -> None:
    """Raise Unauthenticated unless `address` is a member that may speak for `client`. Only a secure cluster can tell.

    `opens` means that the header starts a connection or a UDP conversation, and must therefore name its client.
    That is required in every cluster.
    """
    if opens and client is None:
        raise Unauthenticated("it does not name its client")
    if table.trust.authority() is None:
        return
    if (host := table.trust.host_at(address)) is None:
        raise Unauthenticated("it did not come through the tunnel from a member")
    if client is not None and not tunnel.may_speak_for(host, client):
        raise Unauthenticated(f"host {host} sent it for a client of another host")
    if client is not None and client.outside and (refusal := table.policy.owners().gateway_refusal(host)):
        raise Unauthenticated(refusal)
