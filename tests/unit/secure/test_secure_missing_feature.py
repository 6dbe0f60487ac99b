"""A switch without the feature for secure clusters serves a cluster with a shared key, and refuses a secure one."""

import asyncio
import os
import socket
from contextlib import closing
from dataclasses import replace

import pytest

from appswitch.cluster import policy_heads
from appswitch.cluster.ring import Ring
from appswitch.cluster.router import membership
from appswitch.cluster.router.membership import FOUNDER, SECURE_UNSUPPORTED, Membership
from appswitch.cluster.router.router import Router
from appswitch.control.channel import codec, messages
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.secure.router.extension import CertificateSecurity, TunnelNetwork
from appswitch.features.secure.supervisor.extension import HostCertificate, SignedPolicies
from appswitch.switch.features import Features
from appswitch.switch.policy.store import Store
from appswitch.switch.queries.view import View
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters

SHARED_KEY = Membership("a", "ours", Ring.initial(b"k" * 32), interface="127.0.0.1", gossip_port=0)
SECURE = replace(SHARED_KEY, secure=True)


@pytest.fixture
def run_dir(tmp_path_factory):
    run_dir = RunDir(str(tmp_path_factory.mktemp("run")))
    os.makedirs(run_dir.state)
    os.makedirs(run_dir.stats)
    return run_dir


@pytest.fixture
def store(run_dir):
    with closing(Table(run_dir.table)) as table:
        security = Features().policy_security(f"{run_dir}.cluster")
        yield Store(View(run_dir, 0, [], 0, 0, []), table, security, f"{run_dir}.policy", "ours")


def outcome_of_start(run_dir, settings):
    """Run a router without features until it reports whether it has joined, and return that message."""
    start = messages.StartRouter(settings.document(), False, True, False, f"{run_dir}.cluster", 0)
    supervisor, channel = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    supervisor.settimeout(20)
    channel.setblocking(False)

    def await_outcome():
        with supervisor:  # closing it stops the router
            while not isinstance(message := codec.receive(supervisor), messages.Joined | messages.JoinFailed):
                pass
        return message

    async def main():
        counters = Counters(f"{run_dir.stats}/router")
        router = Router(
            channel, run_dir.path, counters, start, Features().load_cluster_security(), Features().kernel_sockets
        )
        outcome, _ = await asyncio.gather(asyncio.to_thread(await_outcome), router.run(run_dir))
        return outcome

    with channel:
        return asyncio.run(main())


def apply(store):
    return store.apply("default = 'allow'", after=None, cutting=False, user="", note="")


def test_the_router_runs_with_a_shared_key(run_dir):
    assert isinstance(outcome_of_start(run_dir, SHARED_KEY), messages.Joined)


@pytest.mark.parametrize("settings", [SECURE, replace(SHARED_KEY, enrollment=FOUNDER)], ids=["member", "founder"])
def test_the_router_refuses_a_secure_membership(run_dir, settings):
    outcome = outcome_of_start(run_dir, settings)
    assert isinstance(outcome, messages.JoinFailed)
    assert outcome.reason == SECURE_UNSUPPORTED


def test_a_policy_is_accepted_with_a_shared_key(run_dir, store):
    membership.save(f"{run_dir}.cluster", SHARED_KEY)
    assert apply(store).id == policy_heads.head_of(store.table).current


@pytest.mark.parametrize("evidence", ["membership", "table"])
@pytest.mark.parametrize("accept", [apply, Store.catch_up])
def test_a_secure_host_accepts_no_policy(run_dir, store, evidence, accept):
    if evidence == "membership":
        membership.save(f"{run_dir}.cluster", SECURE)
    else:
        store.table.trust.put(b"k" * 32, {})
    with pytest.raises(SwitchError, match=SECURE_UNSUPPORTED):
        accept(store)
    assert policy_heads.head_of(store.table).current is None


@pytest.mark.parametrize("secure", [CertificateSecurity, TunnelNetwork, HostCertificate, SignedPolicies])
def test_the_feature_inherits_no_answer_from_a_cluster_with_a_shared_key(secure):
    methods = {name for name in vars(secure.__base__) if not name.startswith("_")}
    assert methods <= vars(secure).keys()
