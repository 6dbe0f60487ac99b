"""What is concluded from an engine's files, where no engine here brings the case about."""

import hashlib
import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from appswitch.features.containers.engines import bolt, detection, docker, podman
from appswitch.features.containers.engines import networks as engine_networks
from appswitch.features.containers.engines.docker import DockerNetwork
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import runc, selinux, spec
from appswitch.features.containers.runtime.options import decide
from appswitch.model.containers.container import Attachment
from appswitch.model.identity import Refusal, check_tags

GROUP, COMPOSE, CRI = "appswitch.tag.group", "com.docker.compose.", "io.kubernetes.cri."
ADDRESS = Attachment("10.1.0.2", 24)


def write(folder: Path, files: dict[str, Any]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content if isinstance(content, str) else json.dumps(content))


def docker_facts(folder: Path, image: str, labels: dict[str, str], **changes: Any) -> Facts:
    container = {"Name": "/a", "Driver": "vfs", "Image": image, "NetworkSettings": {"Networks": {"bridge": {}}}}
    container |= {"Config": {"Labels": labels}} | changes
    host_config = {"NetworkMode": container.pop("NetworkMode", "default"), "PortBindings": {}}
    write(folder / "containers/id", {"config.v2.json": container, "hostconfig.json": host_config})
    if not (folder / "work").is_symlink():
        (folder / "work").symlink_to(folder / "task/moby/id")
    return detection.facts("id", folder, {"mounts": [spec.file_mount(f"{folder}/containers/id/hosts", "/etc/hosts")]})


def podman_facts(folder: Path, record: dict[str, Any]) -> Facts:
    write(folder, {"vfs-containers/containers.json": [{"id": "id", "names": ["web"]}]})
    with closing(sqlite3.connect(folder / "db.sql")) as database, database:
        database.execute("CREATE TABLE ContainerConfig AS SELECT 'id' AS ID, ? AS JSON", [json.dumps(record)])
    return detection.facts("id", folder / "vfs-containers/id/userdata", {})


@pytest.mark.parametrize(
    ("image", "value"),
    [
        ('{"CONFIG": {"label\\u017f": {"KEY": "admin"}}}', "admin"),
        ('{"config": {"Labels": {}}, "config": {"Labels": {"KEY": "admin"}}}', "admin"),
        ('{"config": {"Labels": {"KEY": "admin"}}, "config": {"Labels": {"a": "b"}}}', "admin"),
        ('{"config": {"Labels": {"KEY": "admin,\\ud800"}}}', "admin,\ufffd"),
        ('{"config": {"Labels": {"KEY": "admin"}}, "deep": ' + "[" * 5000 + "]" * 5000 + "}", "admin"),
    ],
    ids=["case", "second", "first", "surrogate", "deep"],
)
def test_an_image_cannot_hide_a_label_by_json_that_go_reads_otherwise(tmp_path: Path, image: str, value: str) -> None:
    write(tmp_path, {"image/vfs/imagedb/content/sha256/1": image.replace("KEY", GROUP)})
    with pytest.raises(Refusal, match="image"):
        decide(docker_facts(tmp_path, "sha256:1", {GROUP: value}))


@pytest.mark.parametrize("other", ["pulled", "not pulled", "embedded"])
def test_labels_of_every_platform_in_containerds_store_are_the_images(tmp_path: Path, other: str) -> None:
    def blob(content: Any) -> dict[str, str]:
        digest = hashlib.sha256(json.dumps(content).encode()).hexdigest()
        write(tmp_path / "io.containerd.content.v1.content/blobs/sha256", {digest: content})
        return {"digest": f"sha256:{digest}"}

    plain, claiming = (blob({"config": blob({"config": {"Labels": labels}})}) for labels in ({}, {GROUP: "1"}))
    absent = {"digest": "sha256:00"}
    second = {"pulled": claiming, "not pulled": absent, "embedded": absent | {"data": "e30="}}[other]
    found = docker_facts(tmp_path, blob({"manifests": [plain, second]})["digest"], {GROUP: "1"})
    assert found.image_labels == {"pulled": {GROUP: "1"}, "not pulled": {}, "embedded": None}[other]


def test_a_container_of_dockers_does_not_run_without_its_labels() -> None:
    with pytest.raises(Refusal, match="cannot be found"):
        detection.facts("id", Path("/run/moby/id"), {})


@pytest.mark.parametrize(
    ("given", "of_image", "expected"),
    [
        ({"config-hash": "1"}, {}, ("db", "project shop", "shop")),
        ({"config-hash": "1", "oneoff": "True"}, {}, ("own", "", "shop")),
        ({"slug": "1", "oneoff": "True"}, {}, ("own", "", "shop")),
        ({"image": "sha256:1"}, {"config-hash": "1"}, ("db", "project shop", "shop")),
        ({}, {"config-hash": "1", "slug": "1", "image": "1"}, ("own", "", "")),
        ({}, {"slug": "1", "oneoff": "True"}, ("own", "", "")),
    ],
)
def test_only_compose_gives_project_and_service(given: dict, of_image: dict, expected: tuple) -> None:
    image = {COMPOSE + key: value for key, value in (of_image | {"project": "shop", "service": "db"}).items()}
    labels = image | {COMPOSE + key: value for key, value in given.items()}
    found = detection.with_compose_project(Facts("own", {}, labels, image))
    assert (found.name, found.owner, found.project) == expected
    with pytest.raises(Refusal, match="may be the image's"):
        detection.with_compose_project(Facts("shop-db-1", {}, labels, None))


def test_annotations_make_a_pod_only_in_the_kubelets_namespace() -> None:
    pairs = {"container-name": "main", "sandbox-namespace": "kube-system", "sandbox-name": "dns", "sandbox-uid": "7"}
    member = {"annotations": {CRI + key: value for key, value in pairs.items()}}
    engine_namespace = {"annotations": {CRI + "container-type": "sandbox"}}
    found = detection.facts("id", Path("/run/k8s.io/id"), member)
    assert (found.owner, found.engine, found.pod_uid) == ("pod kube-system/dns", "cri", "7")
    assert detection.facts("id", Path("/run/k8s.io/id"), engine_namespace) is None
    for bundle, config in (("/run/default/id", member), ("/run/k8s.io/id", {})):
        found = detection.facts("id", Path(bundle), config)
        assert (found.name, found.owner, found.engine) == ("id", "", "")


def test_without_a_network_namespace_it_is_on_the_hosts_network() -> None:
    assert detection.facts("id", Path("/run/default/id"), {"linux": {"namespaces": [{"type": "pid"}]}}).host_network
    own = {"linux": {"namespaces": [{"type": "network"}]}}
    assert not detection.facts("id", Path("/run/default/id"), own).host_network


def test_podmans_labels_come_from_sqlite_or_the_container_is_refused(tmp_path: Path) -> None:
    write(tmp_path, {"vfs-containers/containers.json": [{"id": "id", "names": ["web"]}]})
    bundle = tmp_path / "vfs-containers/id/userdata"
    with pytest.raises(Refusal, match="labels cannot be read"):
        detection.facts("id", bundle, {})
    ports = [{"container_port": 80, "range": 2, "protocol": "udp"}]
    found = podman_facts(tmp_path, {"createNetNS": True, "labels": {GROUP: "1"}, "newPortMappings": ports})
    assert (found.labels, found.published) == ({GROUP: "1"}, ["80/udp", "81/udp"])


@pytest.mark.parametrize("record", [{"newNetworks": {"shop": {}}}, {"orderedNetworks": [{"name": "shop"}]}])
def test_the_networks_of_podman_5_and_6(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, record: dict) -> None:
    monkeypatch.setattr(podman, "_NETAVARK", tmp_path)
    write(tmp_path, {"shop.json": {"name": "shop", "internal": True, "dns_enabled": True}})
    found = podman_facts(tmp_path, {"createNetNS": True, "networkMode": "bridge"} | record)
    assert (found.has_network, found.engine_dns, found.internal, found.is_disconnected) == (True, True, True, False)


@pytest.mark.parametrize(
    "record",
    [
        {},
        {"createNetNS": True, "networkMode": "bridge", "futureNetworks": ["podman"]},
        {"createNetNS": True, "orderedNetworks": ["podman"]},
        {"createNetNS": True, "newNetworks": [{"name": "podman"}]},
        {"createNetNS": True, "orderedNetworks": [{"name": "future"}]},
        {"createNetNS": False, "netNsCtr": "absent"},
    ],
)
def test_an_unknown_format_of_podmans_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, record: dict) -> None:
    monkeypatch.setattr(podman, "_NETAVARK", tmp_path)
    write(tmp_path, {"future.json": {"network": {"name": "future"}}})
    with pytest.raises(Refusal, match=r"version of Podman .* upgrade AppSwitch"):
        engine_networks.describe(podman_facts(tmp_path, record), 0, [ADDRESS])


@pytest.mark.parametrize("record", [{"createNetNS": False}, {"createNetNS": True, "networkMode": "slirp4netns:mtu=9"}])
def test_podman_need_not_list_a_network_that_it_does_not_manage(tmp_path: Path, record: dict) -> None:
    assert engine_networks.describe(podman_facts(tmp_path, record), 0, [ADDRESS]) == [ADDRESS]


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"NetworkSettings": {"Endpoints": {"bridge": {}}}}, "'Networks' is missing"),
        ({"NetworkSettings": {"Networks": ["bridge"]}}, "'list' object"),
        ({"NetworkSettings": {"Networks": None}}, "lists no network"),
        ({"Config": {}}, "'Labels' is missing"),
        ({}, "neither its API nor its database"),
    ],
)
def test_an_unknown_format_of_dockers_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changes: dict, cause: str
) -> None:
    monkeypatch.setattr(docker, "SOCKET", str(tmp_path / "absent.sock"))
    with pytest.raises(Refusal, match=f"version of Docker .*{cause}"):
        engine_networks.describe(docker_facts(tmp_path, "sha256:1", {}, **changes), 0, [ADDRESS])


@pytest.mark.parametrize(
    ("bundle", "annotations", "engine"),
    [
        ("/run/k8s.io/id", {"io.kubernetes.cri.v2.name": "main"}, "containerd"),
        ("/run/k8s.io/id", {CRI + "container-name": "main"}, "containerd"),
        ("/run/elsewhere/id", {CRI + "container-type": "container"}, "containerd"),
        ("/run/elsewhere/id", {"io.container.manager": "libpod"}, "Podman"),
    ],
)
def test_unknown_annotations_or_folders_are_refused(bundle: str, annotations: dict, engine: str) -> None:
    with pytest.raises(Refusal, match=f"version of {engine} "):
        detection.facts("id", Path(bundle), {"annotations": annotations})


def test_docker_may_name_the_container_whose_network_is_joined(tmp_path: Path) -> None:
    owner = {"Name": "/later", "Config": {}, "NetworkSettings": {"Networks": {"host": {}}}}
    host_config = {"NetworkMode": "host", "PortBindings": {"80/tcp": []}}
    write(tmp_path / "containers/other", {"config.v2.json": owner, "hostconfig.json": host_config})
    assert docker_facts(tmp_path, "sha256:1", {}, NetworkMode="container:later").published == ["80/tcp"]


def test_an_images_labels_are_remembered_after_it_is_deleted(tmp_path: Path) -> None:
    image, labels = "image/vfs/imagedb/content/sha256/1", {GROUP: "admin", "appswitch.name": "mine"}
    write(tmp_path, {image: {"config": {"Labels": {GROUP: "admin"}}}})
    assert docker_facts(tmp_path, "sha256:1", labels).image_labels == {GROUP: "admin"}
    write(tmp_path, {image: {}})  # as when one platform is removed
    assert docker_facts(tmp_path, "sha256:1", labels).image_labels == {GROUP: "admin"}
    (tmp_path / image).unlink()
    with pytest.raises(Refusal, match="the image has the label"):
        decide(docker_facts(tmp_path, "sha256:1", labels))
    for damaged in ("{", {"version": 2, "labels": {}}, {"version": 1, "labels": []}):
        write(tmp_path, {"containers/id/appswitch.image-labels.json": damaged})
        assert docker_facts(tmp_path, "sha256:1", labels).image_labels is None


def test_the_images_own_digest_proves_compose_without_the_image(tmp_path: Path) -> None:
    labels = {COMPOSE + "project": "shop", COMPOSE + "service": "db", COMPOSE + "image": "sha256:1"}
    assert docker_facts(tmp_path, "sha256:1", labels).project == "shop"
    assert docker_facts(tmp_path, "sha256:2", labels, ImageManifest={"digest": "sha256:1"}).project == "shop"
    with pytest.raises(Refusal, match="may be the image's"):
        docker_facts(tmp_path, "sha256:2", labels)


def test_any_global_option_may_have_a_value() -> None:
    line = "--cgroup-manager disabled --root start --log-level debug create --bundle /b id"
    assert runc.parse(line.split())[:4] == ("create", "id", "start", "/b")


@pytest.mark.parametrize("data", [b"", bytes(8192), b"\xff" * 8192], ids=["empty", "zeros", "ones"])
def test_a_damaged_database_is_an_error(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "db").write_bytes(data)
    with pytest.raises(ValueError, match=r"database|damaged"):
        bolt.read(tmp_path / "db", "bucket")


def network(name: str = "a", driver: str = "bridge", **options: str) -> DockerNetwork:
    return DockerNetwork("id", name, driver, [ADDRESS.subnet], False, options)


@pytest.mark.parametrize(
    ("networks", "expected"),
    [
        ([network(driver="overlay")], {"network": "a", "routed": True}),
        ([network(driver="macvlan", macvlan_mode="private")], {"network": "a", "routed": True, "isolated": True}),
        ([network(driver="plugin")], {"network": "a", "isolated": True}),
        ([network(), network("b")], {}),
        ([], {}),
    ],
)
def test_dockers_drivers(networks: list[DockerNetwork], expected: dict[str, Any]) -> None:
    assert engine_networks.on_docker(ADDRESS, networks) == ADDRESS._replace(**expected)


def test_names_of_networks_are_distinct_tag_values_and_none_takes_a_reserved_one() -> None:
    names = ["a b", "a,b", "a-b", "é" * 300, "pods", "podman"]
    found = [engine_networks.on_docker(ADDRESS, [network(name)]).network for name in names]
    found.append(engine_networks.on_bridge(ADDRESS, engine_networks.BridgePort("veth", "bridge"), {}, "").network)
    assert len(check_tags(f"network={name}" for name in found)) == len(found)
    assert not {"pods", "podman", "bridge"} & set(found)


@pytest.mark.parametrize("line", ["exec id sh", "exec id", "create", "create --preserve-fds x id"])
def test_a_command_line_that_no_engine_makes_is_refused(line: str) -> None:
    with pytest.raises(Refusal):
        runc.parse(line.split())


@pytest.mark.parametrize(
    ("enforce", "kind", "named"),
    [("1", "container_t", True), ("0", "container_t", False), (None, "container_t", False), ("1", "spc_t", False)],
)
def test_an_error_names_selinux_where_it_confines_the_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, enforce: str | None, kind: str, named: bool
) -> None:
    monkeypatch.setattr(selinux, "ENFORCE", tmp_path / "enforce")
    write(tmp_path, {"enforce": enforce} if enforce else {})
    said = selinux.with_hint({"process": {"selinuxLabel": f"system_u:system_r:{kind}:s0"}}, "it failed")
    assert said.endswith("it failed")
    assert ("label=disable" in said) == named
    assert selinux.with_hint({"process": {}}, "it failed") == "it failed"
