"""The declarations of `up`'s settings yield the keeper's state and the `join` request that released versions use."""

import json

import pytest

from appswitch.cli.commands import up
from appswitch.cli.parsing import options
from appswitch.cli.settings import sources, startup
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.switch.settings.effective import Settings
from appswitch.switch.settings.spec import SWITCH_SETTINGS, ClusterSpec

FLAGS = (
    "--range=10.9.0.0/16 --per-user=3 --workers=9 --share=b,a --egress=deny --resolver=127.0.0.9 --egress-gateway "
    "--gateway=lo --gateway-allow=7:shop-* --gateway-connections=3 --proxy-protocol=192.0.2.0/24"
)
#: What a switch stores for FLAGS. A new setting adds a key.
STATE = {
    "run_dir": "/nonexistent/run",
    "network": "10.9.0.0/16",
    "workers": 9,
    "workers_on_demand": False,
    "shared": ["b", "a"],
    "upstreams": ["127.0.0.9"],
    "memory": "/nonexistent/run.cluster",
    "missing": [],
    "per_user": 3,
    "egress": "deny",
    "gateway": {
        "ingress": ["lo"],
        "egress": True,
        "publishers": [[7, "shop-*"]],
        "balancers": ["192.0.2.0/24"],
        "connections": 3,
    },
    "options": {},
}


def collect(flags, **environ):
    return sources.collect(options.read(up.COMMAND, ["--config=/dev/null", *flags.split()]), environ, 1000)


def test_settings_are_stored_under_the_released_keys():
    settings = startup.standalone(collect(FLAGS), RunDir("/nonexistent/run"), 1000)
    assert json.loads(json.dumps(settings.document())) == STATE | {
        "transport": "auto",
        "egress_proxy": "none",
        "egress_proxy_password_file": None,
        "dns_forward": "auto",
        "failover_grace": "5s",
        "outside_addresses": [],
    }
    assert Settings.of(STATE).comparable() == settings.comparable()


def test_settings_that_an_old_switch_did_not_store_have_their_defaults():
    old = {key: STATE[key] for key in ("run_dir", "network", "workers", "shared", "upstreams", "memory")}
    settings = Settings.of(old | {"level": 20})
    assert (settings.per_user, settings.egress, settings.gateway.wanted) == (1000, "allow", False)


def test_every_default_is_valid_and_canonical():
    for setting in SWITCH_SETTINGS:
        assert tuple(setting.parse(text, setting.name) for text in setting.default) == setting.default


def test_a_join_request_has_only_the_given_cluster_settings():
    flags = "--workers=2 --node-name=a --node-interface=lo --serf=plain --serf-join=10.0.0.5 --serf-join=10.0.0.6:1"
    request = {"name": "a", "interface": "lo", "serf": "plain", "serf_join": "10.0.0.5,10.0.0.6:1"}
    assert collect(flags, APPSWITCH_SECURE="no").cluster.request() == request
    assert collect(f"{flags} --secure").cluster.request() == request | {"secure": "true"}
    assert ClusterSpec.from_request(request | {"token": None}).request() == request


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        ({"gossip_port": "0"}, "--gossip-port takes a number from 1 to 65535, not '0'"),
        ({"tunnel_mtu": "500"}, "--tunnel-mtu takes auto or a number from 576 to 65455, not '500'"),
        ({"tunnel_ports": "none"}, "--tunnel-ports takes own or all, not 'none'"),
        ({"tunnel_range": "10.0.0.0/30"}, "the tunnel cannot use 10.0.0.0/30: give a range from /8 to /24"),
        ({"timings": "slow"}, "--timings takes lan, wan or local, not 'slow'"),
        ({"name": "-x"}, "'-x' cannot be a host's name"),
        ({"token": ""}, "the token is empty"),
        ({"workers": "2"}, "the request is malformed"),
    ],
)
def test_the_switch_validates_a_join_request_by_the_declarations(request_, message):
    with pytest.raises(SwitchError, match=f"^{message}"):
        ClusterSpec.from_request(request_)
