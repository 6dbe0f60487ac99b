"""Which resolvers and hosts entries a container's allow list believes."""

import json
from contextlib import closing
from dataclasses import asdict, replace
from types import SimpleNamespace

import pytest

from appswitch.features.containers.engines import docker, name_sources, pod_files
from appswitch.features.containers.engines.facts import Facts
from appswitch.linux.network.addresses import InterfaceAddress
from appswitch.model.address import pack
from appswitch.model.containers.container import DOCKER_DNS, Attachment, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import granting
from appswitch.model.routing.cluster_ip import ClusterIp
from appswitch.relay.dns.grants import is_trusted, needs_grant
from appswitch.table.store import Table

pytestmark = pytest.mark.security

SERVICE, CACHE, NEIGHBOUR, POD = "10.96.0.10", "169.254.20.10", "10.244.0.9", "pod shop/app"
SEARCH = "shop.svc.cluster.local svc.cluster.local cluster.local corp.example"
CONTAINER = Container("id", "", "", None, attachments=[Attachment("10.89.0.2", 24, "shop")])


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as opened:
        opened.cluster_ips.update({(pack(SERVICE), 53): ClusterIp("dns.kube-system.svc", ())})  # without a lease
        neighbour = EngineNamespace(9, "other", pack("100.64.0.9"), (), (Attachment(NEIGHBOUR, 24),))
        opened.engine_namespaces.put(9, neighbour)
        yield opened


def asker(resolvers, given, owner=POD, allowed="a.test", **fields):
    container = Container("id", owner, "", None, resolvers, given_resolvers=given, **fields)
    restriction = granting.restriction(allowed, True)
    return SimpleNamespace(container=container, engine_first=True, has_engine_names=True, restriction=restriction)


@pytest.mark.parametrize(
    ("resolver", "given", "owner", "expected"),
    [
        (SERVICE, [SERVICE], POD, True),
        (CACHE, [CACHE], POD, True),
        (DOCKER_DNS, [DOCKER_DNS], "", True),
        # It has edited its resolv.conf before a restart.
        (SERVICE, [CACHE], POD, False),
        (CACHE, [SERVICE], POD, False),
        (DOCKER_DNS, [], "", False),
        # The server is its own, or may be.
        ("127.0.0.1", ["127.0.0.1"], POD, False),
        ("0.0.0.0", ["0.0.0.0"], POD, False),
        (DOCKER_DNS, [DOCKER_DNS], POD, False),
        (NEIGHBOUR, [NEIGHBOUR], POD, False),
        # The servers that its engine has given it are not known.
        (SERVICE, None, POD, True),
        (DOCKER_DNS, None, "", True),
        (CACHE, None, POD, False),
    ],
)
def test_only_a_resolver_of_the_engines_settings_is_trusted(table, resolver, given, owner, expected):
    assert is_trusted(table, asker([resolver], given, owner), pack(resolver), "a.test") is expected


def test_each_server_that_may_get_the_query_must_be_trusted(table):
    mixed = asker([CACHE, NEIGHBOUR], [CACHE])
    servers = [pack(CACHE), pack(NEIGHBOUR), None]
    assert [is_trusted(table, mixed, server, "a.test") for server in servers] == [True, False, False]
    # A query to any other server may fall back to its default ones.
    assert not is_trusted(table, asker([NEIGHBOUR], [CACHE]), pack(CACHE), "a.test")
    assert not is_trusted(table, asker([DOCKER_DNS], [DOCKER_DNS], "", is_own_upstream=True), None, "a.test")
    assert [needs_grant(table, mixed, name) for name in ("a.test", "b.test")] == [True, False]


def test_a_pods_own_choice_of_resolver_decides_no_name_of_the_policy(table, monkeypatch):
    assert not is_trusted(table, asker([CACHE], [CACHE], allowed=""), pack(CACHE), "a.test")
    policy = read('[[rule]]\nto = { domain = "a.test" }\naction = "allow"').policy("policy")
    monkeypatch.setattr(type(table.policy), "access", lambda _: Access(policy))
    trusted = [is_trusted(table, asker([CACHE], [CACHE]), pack(CACHE), name) for name in ("a.test", "b.test")]
    assert trusted == [False, True]


class PodFolder:
    """A pod's files, and the bundles of its containers."""

    def __init__(self, folder):
        self.folder = folder
        self.resolv_conf, self.hosts = folder / "resolv.conf", folder / "uid/etc-hosts"
        for name in ("uid", "pause"):
            (folder / name).mkdir()
        self.resolv_conf.write_text(f"nameserver {CACHE}\nsearch {SEARCH}\n")
        self.hosts.write_text("127.0.0.1 localhost\n# 192.0.2.2 off.test\n192.0.2.1 A.test b.test\nbad c.test\n")

    def _config(self):
        sources = {"/etc/resolv.conf": self.resolv_conf, "/etc/hosts": self.hosts}
        return {"mounts": [{"destination": path, "source": str(source)} for path, source in sources.items()]}

    def create_pause(self):
        pod_files.keep_resolv_conf(self.folder / "pause", self._config())

    def start(self):
        facts = Facts("main", {"io.kubernetes.cri.sandbox-id": "pause"}, engine="cri", pod_uid="uid")
        stored = json.dumps(asdict(pod_files.add_to(facts, self.folder / "main", self._config())))
        return name_sources.describe(CONTAINER, Facts(**json.loads(stored)), b"", has_list=True)


def test_a_pod_keeps_the_files_from_before_its_first_container(tmp_path):
    pod = PodFolder(tmp_path)
    pod.create_pause()
    first = pod.start()
    assert first.given_resolvers == [CACHE]
    assert first.engine_domains == SEARCH.split()[:3]
    assert first.extra_hosts == [("a.test", "192.0.2.1"), ("b.test", "192.0.2.1")]
    pod.resolv_conf.write_text(f"nameserver {NEIGHBOUR}\nsearch svc.evil.test\n")
    pod.hosts.write_text("192.0.2.66 a.test\n")
    assert pod.start() == first


def test_no_file_counts_that_the_pod_may_have_written_earlier(tmp_path):
    pod = PodFolder(tmp_path)
    assert (pod.start().given_resolvers, pod.start().extra_hosts) == (
        None,
        [],
    )  # no copies were left
    pod.create_pause()
    pod.hosts = pod.hosts.rename(tmp_path / "etc-hosts")  # a volume
    assert pod.start().extra_hosts == []


def test_docker_and_podman_are_described_by_their_settings(monkeypatch, tmp_path):
    own = [InterfaceAddress("", address, True, False) for address in ("10.89.0.1", "192.0.2.9")]
    monkeypatch.setattr(name_sources.addresses, "assigned", lambda tentative: own)
    monkeypatch.setattr(docker, "networks", lambda _: [])
    monkeypatch.setattr(docker, "_DAEMON_SETTINGS", tmp_path / "daemon.json")
    (tmp_path / "daemon.json").write_text('{"host-gateway-ip": "192.0.2.9"}')
    hosts = [("host.test", "host-gateway"), ("six.test", "[2001:db8:0::1]")]
    facts = Facts("app", engine="docker", upstreams=["192.0.2.53"], extra_hosts=hosts, names=[("shop", "Store")])

    def describe(**changes):
        edited = b"nameserver 10.89.0.7\nsearch svc.evil.test"
        return name_sources.describe(CONTAINER, replace(facts, **changes), edited, has_list=True)

    on_bridge, podman = describe(), describe(engine="podman", engine_dns=True)
    assert (on_bridge.given_resolvers, on_bridge.engine_domains) == (["192.0.2.53"], [])
    assert on_bridge.extra_hosts == [("host.test", "192.0.2.9"), ("six.test", "2001:db8::1")]
    assert on_bridge.engine_names == [("shop", "store")]
    assert describe(engine_dns=True).given_resolvers == [DOCKER_DNS]
    assert (podman.given_resolvers, podman.engine_domains) == (["10.89.0.1", "192.0.2.53"], ["dns.podman"])
    assert {("host.test", "10.89.0.1"), ("host.containers.internal", "10.89.0.1")} < set(podman.extra_hosts)
