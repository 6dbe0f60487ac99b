"""The calls that a kubelet makes to containerd. Fields go by their numbers in the CRI's api.proto (runtime.v1)."""

import json
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from external.containers import images
from external.containers.images import BOX
from external.containers.machine import Machine
from support.program import wait_until

Fields = dict[int, Any]

_SETTINGS = """
version = 2
root = "/run/containerd-data"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc = {{ address = "{folder}/cri.sock" }}
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{folder}" }}
"""


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _encode(fields: Fields) -> bytes:
    """Of texts, messages, and lists of these."""
    data = b""
    for number, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            body = value.encode() if isinstance(value, str) else _encode(value)
            data += _varint(number << 3 | 2) + _varint(len(body)) + body
    return data


def _number(rest: Iterator[int]) -> int:
    byte = next(rest, 0)
    return byte if byte < 128 else byte & 127 | _number(rest) << 7


def _decode(data: bytes) -> Fields:
    fields, rest = {}, iter(data)
    while key := _number(rest):
        value = _number(rest)
        fields[key >> 3] = bytes(next(rest) for _ in range(value)) if key & 7 == 2 else value
    return fields


class Pod(NamedTuple):
    id: str
    config: Fields
    address: str


class Refused(Exception):
    pass


class Kubelet:
    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def _call(self, method: str, request: Fields, service: str = "Runtime") -> Fields:
        """gRPC by curl: the library would leave threads in a process whose later tests fork."""
        body, folder = _encode(request), self._machine.folder
        (folder / "request").write_bytes(len(body).to_bytes(5, "big") + body)
        headers = self._machine.sh(
            "curl -sS --http2-prior-knowledge --unix-socket cri.sock -H content-type:application/grpc -H te:trailers "
            f"--data-binary @request -o reply -D - http://localhost/runtime.v1.{service}Service/{method}"
        )
        if "grpc-status: 0" not in headers:
            raise Refused(headers)
        return _decode((folder / "reply").read_bytes()[5:])

    def has_image(self) -> bool:
        try:
            return 1 in self._call("ImageStatus", {1: {1: BOX}}, "Image")
        except Refused:  # not ready yet
            return False

    def pod(self, name: str, annotations: Mapping[str, str], handler: str = "appswitch", dns: str = "") -> Pod:
        """With `dns`, the pod asks that server, and has the usual search domains."""
        pairs = [{1: key, 2: value} for key, value in annotations.items()]
        config = {1: {1: name, 2: name, 3: "default"}, 2: name, 7: pairs, 8: {1: self._machine.cgroup}}
        if dns:
            search = ["default.svc.cluster.local", "svc.cluster.local", "cluster.local"]
            config[4] = {1: dns, 2: search, 3: "ndots:5"}
        id_ = self._call("RunPodSandbox", {1: config, 2: handler})[1].decode()
        status = _decode(self._call("PodSandboxStatus", {1: id_})[1])
        return Pod(id_, config, _decode(status[5])[1].decode())

    def start(self, pod: Pod, name: str, command: str = "sleep inf", hosts: Path | None = None) -> str:
        mounts = [{1: "/usr", 2: "/usr"}, *([{1: "/etc/hosts", 2: str(hosts)}] if hosts else [])]
        config = {1: {1: name}, 2: {1: BOX}, 3: shlex.split(command), 7: mounts}
        id_ = self._call("CreateContainer", {1: pod.id, 2: config, 3: pod.config})[1].decode()
        self._call("StartContainer", {1: id_})
        return id_

    def exec(self, container: str, command: str) -> str:
        said = self._call("ExecSync", {1: container, 2: shlex.split(command)})
        return (said.get(1, b"") + said.get(2, b"")).decode().strip()


def set_up(machine: Machine, subnets: tuple[str, ...] = ("10.99.0.0/24",)) -> Kubelet:
    """Start containerd with the runtime. Each pod gets an address of each subnet."""
    folder = machine.folder
    ranges = [[{"subnet": subnet}] for subnet in subnets]
    bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "ranges": ranges}}
    (folder / "config.toml").write_text(_SETTINGS.format(folder=folder, image=BOX))
    (folder / "pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
    machine.install("containerd", "--config config.toml")
    machine.sh("containerd -l warn -c config.toml &>containerd.log &")
    machine.until("test -S cri.sock")
    machine.sh(f"ctr -a cri.sock -n k8s.io images import {images.write(folder)}")
    made = Kubelet(machine)
    wait_until(made.has_image, machine.logs)
    return made


def endpoint(arguments: str) -> str:
    """The command that runs src/endpoint.py in a container with the host's /usr."""
    return f"python3 -IS -c {shlex.quote((Path(__file__).parent / 'src/endpoint.py').read_text())} {arguments}"
