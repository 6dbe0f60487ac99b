"""The API gives what the command line gives, as its description says, with the caller's rights."""

import json
import shlex
import subprocess
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import jsonschema
import openapi_spec_validator
import pytest

from appswitch.client import ApiError, Client, GapWarning
from appswitch.cluster.router.other_hosts import ON_BEHALF
from appswitch.control.requests import ListFlows
from appswitch.switch.api.routes import ROUTES, ApiRoute, follow
from support.hosts import Hosts
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.needs import need
from support.program import wait_until
from support.released import Command, keys
from system.api.shop import Shop
from system.service.acting import start_actor

#: Keys whose values change by themselves.
MOVING = {
    "uptime_s",
    "since_s",
    "counters",
    "traps",
    "worn",
    "connects_per_s",
    "refusals_per_s",
    "time",
    "first",
    "since",
}
needs_root = pytest.mark.skipif(MYSELF.uid != 0, reason="only root can be yet another user")


@pytest.fixture(scope="module", autouse=True)
def _something_of_everything(shop: Shop) -> None:
    policy = shop.switch.work / "policy.toml"
    policy.write_text('default = "group"\n')
    shop.switch.cli("policy", "apply", str(policy))
    shop.web("kept = call('db', 5433)")
    shop.db("kept = take(held)")
    assert shop.guest.errno("call('db', 5432)")


def steady(document: Any) -> Any:
    if isinstance(document, dict):
        return {key: steady(value) for key, value in document.items() if key not in MOVING}
    return list(map(steady, document)) if isinstance(document, list) else document


def curl(shop: Shop, person: Person, path: str, *options: str) -> tuple[int, Any]:
    line = [need("curl"), "-sS", "-w", "%{http_code}", "--unix-socket", shop.switch.run_dir / "api.sock", *options]
    said = subprocess.check_output([*line, f"http://localhost{path}"], env={}, cwd="/", **person.popen_arguments())
    return int(said[-3:]), json.loads(said[:-3])


@pytest.mark.parametrize("route", [route for route in ROUTES if not route.stream], ids=lambda route: route.name)
def test_client_command_and_description_agree(shop: Shop, route: ApiRoute) -> None:
    words = shlex.split(route.command.replace("TARGET", "db").replace("PORT", "5432"))
    given: dict[str, Any] = {"resolve": {"client": "web"}, "traffic": {"seconds": 3600}}.get(route.name, {})
    words += {"resolve": ["--as", "web"], "traffic": ["--seconds", "3600"]}.get(route.name, [])
    given |= {name: value for name, value in (("target", "db"), ("port", 5432)) if f"{{{name}}}" in route.path}
    ask = partial(getattr(shop.client, route.name), **given)

    def both() -> tuple[Any, Any] | None:
        """None if the switch changed meanwhile."""
        before, printed = ask(), shop.switch.cli(*words, "-o", "json")
        return (before, printed) if steady(before) == steady(ask()) else None

    found, printed = wait_until(both, lambda: f"a quiet moment: {ask()}")
    assert found
    assert (keys(found), steady(found)) == (keys(printed), steady(printed))
    description = shop.client.openapi()
    content = description["paths"][route.path]["get"]["responses"]["200"]["content"]
    schema = content["application/json"]["schema"] | {"components": description["components"]}
    jsonschema.Draft202012Validator(schema).validate(found)


def test_the_description_is_openapi_and_the_client_has_all_of_it(shop: Shop) -> None:
    description = shop.client.openapi()
    openapi_spec_validator.validate(description)
    assert {path["get"]["operationId"] for path in description["paths"].values()} <= set(dir(Client))


def test_streams_deliver_only_new_records(shop: Shop) -> None:
    with closing(shop.client.follow_events(kind="service", name="web*")) as events:
        shop.web("another = listen(81)")
        assert "81" in next(events)["detail"]
    with closing(shop.client.follow_flows(verdict=["denied"])) as flows:
        for port in (80, 81):
            shop.web("hear('db', 5432)")
            assert shop.guest.errno(f"call('web', {port})")
            flow = next(flows)
            assert (flow["client"], flow["service"], flow["port"]) == ("guest", "web", port)
    with closing(shop.client.follow_flows(limit=1)) as flows:
        assert next(flows)["port"] == 81


def test_a_stream_warns_of_missing_records() -> None:
    found = {"flows": [1], "cursor": "", "lost": 3, "warnings": ["two is silent"]}
    lost = {"warning": "3 flows arrived too fast and were lost"}
    batches = follow(lambda _: found, ListFlows())
    assert next(batches) == [{"warning": "two is silent"}, lost, 1]
    assert next(batches) == [lost, 1]


def test_a_refusal_has_a_status_and_the_cli_error_message(shop: Shop) -> None:
    with pytest.raises(ApiError) as error:
        shop.client.inspect("d b/?")
    assert error.value.status == 422
    assert str(error.value) in shop.switch.control("inspect", "d b/?", status=1).stderr
    assert curl(shop, MYSELF, "/v1/status", "-X", "DELETE")[0] == 405


@needs_root
@pytest.mark.security
def test_a_caller_has_its_own_rights(shop: Shop) -> None:
    assert curl(shop, ORDINARY, "/v1/services")[0] == curl(shop, MYSELF, "/v1/keys")[0] == 200
    status, body = curl(shop, ORDINARY, "/v1/keys")
    assert status == 422
    assert "root" in body["error"]
    assert curl(shop, ORDINARY, f"/v1/keys?{ON_BEHALF}=0")[0] == 400


@needs_root
@pytest.mark.parametrize(
    ("message", "words"),
    [({"op": "key", "action": "list", ON_BEHALF: 0}, "root"), ({"op": "metrics", "address": "1"}, "owner and root")],
)
@pytest.mark.security
def test_another_user_cannot_act_as_the_owner(shop: Shop, python: str, message: dict[str, Any], words: str) -> None:
    code = (
        "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); body = sys.argv[2].encode();"
        "s.sendall(len(body).to_bytes(4, 'big') + body); print(s.recv(4096))"
    )
    line = [python, "-S", "-c", code, shop.switch.run_dir / "control.sock", json.dumps(message)]
    assert words in subprocess.check_output(line, text=True, cwd="/", **ORDINARY.popen_arguments())


@needs_root
def test_one_host_answers_for_all(appswitch_command: Command, actor_file: Path, python: str) -> None:
    with closing(Hosts(2, appswitch_command, mode=MODES[1])) as hosts:
        hosts.up()
        client = Client(hosts[0].run_dir)
        with closing(start_actor(hosts[1], actor_file.parent, python, "far")) as far:
            far("greet(listen(80), ''); hear('far', 80)")
            assert client.traffic(seconds=3600)["links"] == client.events(name="far", all_hosts=False) == []
            assert [link["client"] for link in client.traffic(seconds=3600, all_hosts=True)["links"]] == ["far"]
            assert {event["kind"] for event in client.events(name="far")} == {"program", "service"}
        hosts[1].namespace.drop("meta l4proto tcp", verdict="reject with tcp reset")
        with pytest.warns(GapWarning, match="is omitted"):
            assert client.flows(all_hosts=True) == []


def test_services_can_be_filtered(shop: Shop) -> None:
    assert {(row["name"], row["port"]) for row in shop.client.services(name="D*", port=5432)} == {("db", 5432)}
    assert shop.client.services(state="up")
    assert shop.client.services(tag="no=such") == shop.client.services(host="no") == []


def test_the_client_takes_tag_as_the_api_does(shop: Shop) -> None:
    ask = partial(shop.client.resolve, "db:5432")
    assert steady(ask(tag="group=x")) == steady(ask(tags=["group=x"])) != steady(ask())


def test_tables_show_peers_and_defaults(shop: Shop) -> None:
    assert "web" in shop.switch.cli("ps", "--connections", "--filter", "peer_name=db")
    shown = dict(line.split()[:2] for line in shop.switch.cli("config", "show").splitlines())
    assert (shown["egress"], shown["per-user"]) == ("allow", "1000")
