"""The runtime's decisions, and its checks that no engine here brings about."""

import json
import os
from pathlib import Path

import pytest

from appswitch.features.containers.engines import detection
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import init, options, runc, spec
from appswitch.model.identity import Refusal

GROUP = "appswitch.tag.group"
CONFIG = {"process": {"args": ["true"]}, "linux": {}, "mounts": [{"destination": "/proc", "type": "proc"}]}


@pytest.mark.parametrize(
    ("facts", "tags"),
    [
        (Facts("a", {GROUP: "1, 2"}), ["group=1", "group=2"]),
        (Facts("a", {}, {GROUP: "1"}, {GROUP: "admin"}), ["group=1"]),
        (Facts("a", {GROUP: "1"}, {GROUP: "admin"}, {GROUP: "admin"}), ["group=1"]),
        (Facts("a", {GROUP: ""}, {GROUP: "admin"}, {GROUP: "admin"}), []),
    ],
)
def test_tags_are_those_that_the_user_gave(facts: Facts, tags: list[str]) -> None:
    assert options.decide(facts).request["tags"] == tags


@pytest.mark.parametrize(
    ("facts", "sentence"),
    [
        (Facts("a", {GROUP: "1"}, {GROUP: "2"}, {}), "give only one"),
        (Facts("a", {}, {GROUP: "1"}, None), "may be the image's"),
        (Facts("a", {GROUP: ""}, {GROUP: "admin"}, None), "is empty"),
        (Facts("a", {}, {GROUP: "admin", "Appswitch.tag.group": "x"}, {"Appswitch.tag.group": "x"}), "lower case"),
        (Facts("a", {"appswitch.group": "1"}), "is unknown"),
        (Facts("a", {"appswitch.ports": "80/sctp"}), "takes all, none"),
    ],
)
def test_ambiguous_or_unknown_input_is_refused(facts: Facts, sentence: str) -> None:
    with pytest.raises(Refusal, match=sentence):
        options.decide(facts)


@pytest.mark.parametrize(
    ("image", "value"),
    [
        ('{"CONFIG": {"label\\u017f": {"KEY": "admin"}}}', "admin"),
        ('{"config": {"Labels": {}}, "config": {"Labels": {"KEY": "admin"}}}', "admin"),
        ('{"config": {"Labels": {"KEY": "admin,\\ud800"}}}', "admin,\ufffd"),
    ],
)
def test_an_image_cannot_hide_a_label_by_json_that_go_reads_otherwise(tmp_path: Path, image: str, value: str) -> None:
    container = {"Name": "/a", "Driver": "vfs", "Image": "sha256:1", "NetworkSettings": {"Networks": None}}
    files = {
        "image/vfs/imagedb/content/sha256/1": image.replace("KEY", GROUP),
        "containers/id/config.v2.json": json.dumps(container | {"Config": {"Labels": {GROUP: value}}}),
        "containers/id/hostconfig.json": '{"NetworkMode": "default", "PortBindings": {}}',
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    mount = spec.file_mount(f"{tmp_path}/containers/id/hosts", "/etc/hosts")
    with pytest.raises(Refusal, match="image"):
        options.decide(detection.facts("id", tmp_path, {"mounts": [mount]}))


def test_a_container_of_dockers_does_not_run_without_its_labels() -> None:
    with pytest.raises(Refusal, match="cannot be found"):
        detection.facts("id", Path("/run/moby/id"), CONFIG | {"linux": {"namespaces": [{"type": "network"}]}})


@pytest.mark.parametrize(
    "change",
    [
        {"mounts": []},
        {"mounts": [*CONFIG["mounts"], {"destination": "/proc/", "type": "bind"}]},
        {"hooks": {"startContainer": [{"path": "/bin/sh"}]}},
    ],
)
def test_nothing_of_the_image_runs_with_lent_capabilities(change: spec.Document) -> None:
    spec.for_runc(CONFIG, 3, [])
    with pytest.raises(Refusal):
        spec.for_runc(CONFIG | change, 3, [])


def test_the_c_library_does_not_see_the_images_variables() -> None:
    process = spec.with_init({"args": [], "env": ["GLIBC_TUNABLES=x", "A=1"]}, 3)
    assert process["env"] == ["APPSWITCH_HIDDEN_GLIBC_TUNABLES=x", "A=1"]


def test_the_program_that_a_container_gets_cannot_be_written(tmp_path: Path) -> None:
    (tmp_path / "init").write_text("program")
    fds = init.descriptors(tmp_path / "init")
    with pytest.raises(PermissionError):
        Path(f"/proc/self/fd/{fds[2]}").write_text("other")
    with pytest.raises(PermissionError):
        os.pwrite(fds[2], b"P", 0)  # of the same size
    for fd in fds:
        os.close(fd)


@pytest.mark.parametrize("line", ["exec id sh", "exec id", "create", "create --preserve-fds x id"])
def test_a_command_line_that_no_engine_makes_is_refused(line: str) -> None:
    with pytest.raises(Refusal):
        runc.parse(line.split())


def test_the_limit_of_single_ports() -> None:
    ports = ",".join(map(str, range(1, 2049)))
    assert len(options.decide(Facts("a", {"appswitch.ports": ports})).ports) == 2048
    with pytest.raises(Refusal, match="more than 2048"):
        options.decide(Facts("a", {"appswitch.ports": f"{ports},2049"}))
