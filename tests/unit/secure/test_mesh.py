"""The order in which the mesh changes WireGuard's peers."""

import asyncio
import threading
from types import SimpleNamespace

from appswitch.features.secure.router.mesh import Mesh

_HOST = SimpleNamespace(key=b"host", tunnel_key=b"tunnel", address="247.0.0.2")


class SlowDevice:
    """A device with one peer, whose reset lasts until `may_finish` is set."""

    def __init__(self):
        self.peers = {_HOST.tunnel_key}
        self.is_resetting, self.may_finish = threading.Event(), threading.Event()

    def reset_peer(self, key, address):
        self.peers.remove(key)
        self.is_resetting.set()
        self.may_finish.wait()
        self.peers.add(key)

    def handshakes(self):
        return dict.fromkeys(self.peers, 0)

    def remove_peers(self, keys):
        self.peers -= set(keys)

    def add_peers(self, peers):
        assert not peers


def test_a_host_that_is_removed_during_its_reset_stays_removed():
    device = SlowDevice()
    identity = SimpleNamespace(host=_HOST, peers=[], ledger=SimpleNamespace(endpoint=lambda key: None))
    mesh = Mesh(identity, device, lambda: SimpleNamespace(gossip_port=7942), str, None)

    async def remove_during_reset():
        resetting = asyncio.create_task(mesh.reset_peer(_HOST))
        await asyncio.to_thread(device.is_resetting.wait)
        resetting.cancel()  # as the end of its probe does
        removing = asyncio.create_task(mesh.update_peers())
        await asyncio.wait([removing], timeout=0.1)
        device.may_finish.set()
        await removing

    asyncio.run(remove_during_reset())
    assert not device.peers
