"""The pure decisions of a copy's Docker proxy."""

import json

import pytest

from appswitch.features.docker import endpoints, filters, names, ports, replies
from appswitch.features.docker.creation import Creation
from appswitch.features.docker.endpoints import ApiCall, ProxyAction
from appswitch.features.docker.names import OWNER_LABEL, PORTS_LABEL, PROJECT_LABEL, Names
from appswitch.features.docker.ports import Place, PublishedPlace
from appswitch.features.docker.settings import DockerError, DockerSettings

FIX = Names(names.separate_owner("Fix_It", "0123456789ab"))
OTHER = Names(names.separate_owner("other", "ba9876543210"))
MAIN, OTHER_MAIN = Names(names.main_owner("0" * 12)), Names(names.main_owner("1" * 12))


class EngineLookups:
    """An engine that has these objects, by kind and by the client's name."""

    def __init__(self, image=None, **objects):
        self._image, self._objects = image, objects

    def find(self, kind, reference):
        return self._objects.get(kind, {}).get(reference)

    def image(self, reference):
        return self._image

    def real_path(self, path):
        return path


def create(copy, body, name="db", opened=(), **lookups):
    creation = Creation(
        DockerSettings("/s/a.copy.sock", "/run/docker.sock", copy.owner, "/w"), EngineLookups(**lookups)
    )
    creation.container(body, name, opened)
    return creation


@pytest.mark.parametrize(
    ("request_line", "action", "reference"),
    [
        ("GET /v1.41/containers/json?all=1", ProxyAction.LIST, ""),
        ("GET /containers/json/json", ProxyAction.INSPECT, "json"),
        ("DELETE /v1.41/volumes/prune", ProxyAction.PASS, "prune"),
        ("POST //v1.41//containers/%70rune/", ProxyAction.PRUNE, ""),
        ("POST http://docker/volumes/prune", ProxyAction.PRUNE, ""),
        ("POST /containers/{id}/stop", ProxyAction.PASS, "{id}"),
        ("POST /grpc", ProxyAction.PASS, ""),
        ("GET /images/localhost/box:1/json", ProxyAction.PASS, ""),
    ],
)
def test_an_endpoint_is_found_however_it_is_written(request_line, action, reference):
    assert endpoints.find(ApiCall.parse(*request_line.split())) == (action, reference)


@pytest.mark.security
@pytest.mark.parametrize(
    "request_line",
    [
        "DELETE /volumes",
        "POST /images/../volumes/prune",
        "DELETE /containers/web%2F..%2Fdb",
    ],
)
def test_an_endpoint_that_could_reach_other_copies_is_refused(request_line):
    with pytest.raises(DockerError):
        endpoints.find(ApiCall.parse(*request_line.split()))


@pytest.mark.security
def test_a_copy_lists_no_other_copys_objects():
    owners = ["", *(each.owner for each in (FIX, OTHER, MAIN, OTHER_MAIN))]
    assert list(filter(FIX.lists, owners)) == list(filter(FIX.may_use, owners)) == [FIX.owner]
    assert list(filter(MAIN.lists, owners)) == ["", MAIN.owner]
    assert list(filter(MAIN.may_use, owners)) == ["", MAIN.owner, OTHER_MAIN.owner]


@pytest.mark.security
def test_a_prune_is_limited_to_the_copy():
    given = filters.parse('{"label": {"com.docker.compose.project=shop": true}, "until": ["1h"]}')
    assert filters.for_prune(given, FIX) == [
        {"label": [f"{PROJECT_LABEL}={FIX.prefix}shop", f"{OWNER_LABEL}={FIX.owner}"], "until": ["1h"]}
    ]
    assert filters.for_prune({}, MAIN) == [
        {"label": [f"{OWNER_LABEL}={MAIN.owner}"]},
        {"label": [f"{OWNER_LABEL}="]},
        {"label!": [OWNER_LABEL]},
    ]
    assert filters.for_prune({"label!": ["keep"]}, MAIN) == []


@pytest.mark.parametrize("text", ["[1]", '{"label": 3}', "{"])
def test_malformed_filters_are_refused(text):
    with pytest.raises(DockerError):
        filters.parse(text)


@pytest.mark.security
def test_a_client_cannot_choose_the_owner_by_a_label_or_by_the_case_of_a_key():
    body = {"labels": {OWNER_LABEL: OTHER.owner, PROJECT_LABEL: "shop"}, "hostconfig": {"binds": ["data:/d"]}}
    creation = create(FIX, body)
    assert body.keys() == {"Labels", "HostConfig", "NetworkingConfig"}
    assert (body["Labels"][OWNER_LABEL], body["Labels"][PROJECT_LABEL]) == (FIX.owner, f"{FIX.prefix}shop")
    assert body["HostConfig"]["Binds"] == [f"{FIX.prefix}data:/d"]
    assert [volume["Labels"] for volume in creation.new_volumes] == [{OWNER_LABEL: FIX.owner}]


def test_only_fields_that_hold_names_change():
    text = f"{FIX.prefix}db"
    body = {"Env": ["HOST=db"], "Cmd": ["db"], "HostConfig": {"NetworkMode": "net", "Links": ["cache"]}}
    create(FIX, body)
    assert (body["Env"], body["Cmd"]) == (["HOST=db"], ["db"])
    assert body["HostConfig"]["Links"] == [f"{FIX.prefix}cache:cache"]
    assert body["NetworkingConfig"]["EndpointsConfig"] == {f"{FIX.prefix}net": {"Aliases": ["db", "db.net"]}}
    row = {"Names": [f"/{text}"], "Command": text, "Labels": {"note": text, OWNER_LABEL: FIX.owner}}
    assert replies.show("containers", row, FIX) == {"Names": ["/db"], "Command": text, "Labels": {"note": text}}


def test_an_anonymous_volume_gets_a_label_unless_something_is_mounted_there():
    image = {"Config": {"Volumes": dict.fromkeys(["/a/", "/bound", "/tmpfs", "/from"])}}
    host = {"Binds": ["/w/x:/bound/", "/b"], "Tmpfs": {"/tmpfs": ""}, "VolumesFrom": ["old:ro"]}
    old = {"Id": "1", "Mounts": [{"Destination": "/from"}]}
    create(FIX, {"Volumes": {"/c": {}}, "HostConfig": host}, image=image, containers={"old": old})
    mounts = [(each["Source"], each["Target"], each["VolumeOptions"]["Labels"]) for each in host["Mounts"]]
    assert mounts == [("", target, {OWNER_LABEL: FIX.owner}) for target in ("/a", "/b", "/c")]
    assert host["VolumesFrom"] == ["1:ro"]


def test_the_main_copy_keeps_what_a_worktree_cannot_have_and_is_told():
    bindings = {"53/udp": [{"HostPort": "53"}], "80/tcp": [{"HostPort": "8000"}], "81/tcp": [{"HostPort": "8025"}]}
    body = {"HostConfig": {"NetworkMode": "host", "PortBindings": dict(bindings), "Binds": ["/srv:/srv", "v:/v"]}}
    creation = create(MAIN, body, opened=[8025])
    assert body["HostConfig"]["PortBindings"] == bindings | {"81/tcp": [{"HostIp": "127.0.0.1", "HostPort": ""}]}
    assert body["HostConfig"]["Binds"] == ["/srv:/srv", "v:/v"]
    assert ["host's network" in warning for warning in creation.warnings] == [True]


def test_requested_ports_lead_to_the_one_that_the_engine_has_chosen():
    wanted = {"80": [{"HostIp": "", "HostPort": "8000-8010"}, {"HostIp": "::1", "HostPort": "9000"}, {"HostPort": ""}]}
    real, moved = ports.split_moved(wanted, is_separate=True, opened=())
    container = {
        "Config": {"Labels": {PORTS_LABEL: json.dumps(moved)}},
        "HostConfig": {"PortBindings": real},
        "NetworkSettings": {"Ports": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "40000"}], "81/tcp": None}},
    }
    places = [Place("", 8000), Place("::1", 9000), Place("", 40000)]
    assert ports.publications(container) == [PublishedPlace(place, ("127.0.0.1", 40000), 80) for place in places]
    assert ports.requested_places(container) == places[:2]


def test_events_of_other_copies_are_dropped():
    def events(copy):
        name = copy.real("db")
        yield {"Type": "container", "Actor": {"Attributes": {"name": name, OWNER_LABEL: copy.owner}}}
        yield {"Type": "network", "Actor": {"Attributes": {"name": name}}}
        yield {"Type": "volume", "Actor": {"ID": name}}

    assert not any(replies.show_event(event, copy) for copy in (FIX, MAIN) for event in events(OTHER))
    assert [replies.show_event(event, FIX)["Actor"] for event in events(FIX)] == [
        {"Attributes": {"name": "db"}},
        {"Attributes": {"name": "db"}},
        {"ID": "db"},
    ]
