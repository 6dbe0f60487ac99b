"""Keeps a pod's resolv.conf and hosts as Kubernetes has written them, before any of its containers could edit them.

All containers of a pod mount the same two files, usually writable, and an edit outlives a restart. The copies are in
the bundle of the pod's pause container, which no container mounts, and which lasts as long as the pod's network.
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from appswitch.dns import resolv_conf
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import files, spec
from appswitch.features.containers.runtime.spec import Document
from appswitch.launch import host_files
from appswitch.linux.isolation import untrusted

_RESOLV_CONF, _HOSTS = "appswitch.pod-resolv.conf", "appswitch.pod-hosts"
_SANDBOX_ID = "io.kubernetes.cri.sandbox-id"
#: The kubelet writes this file into the pod's folder, which is named after its UID.
_KUBELET_HOSTS = "etc-hosts"


def keep_resolv_conf(bundle: Path, config: Document) -> None:
    """Copy the resolv.conf of a pause container that is being created. Raises OSError."""
    source = Path(spec.mount_at(config, host_files.RESOLV_CONF).get("source", ""))
    if source.is_file():
        (bundle / _RESOLV_CONF).write_bytes(untrusted.read_file(source))


def add_to(facts: Facts, bundle: Path, config: Document) -> Facts:
    """Return the facts of a pod's container that is being created, with the kept files. Raises OSError.

    The pause container has no hosts file, so the first other container's is kept. A pod whose pause container has
    left no copies gets none.
    """
    sandbox = bundle.parent / facts.annotations.get(_SANDBOX_ID, "")
    if not (sandbox / _RESOLV_CONF).is_file():
        return facts
    source = Path(spec.mount_at(config, host_files.HOSTS).get("source", ""))
    is_kubelets = source.parts[-2:] == (facts.pod_uid, _KUBELET_HOSTS)  # a volume could hold the pod's earlier edits
    content = untrusted.read_file(source) if is_kubelets else b""
    with suppress(FileExistsError), (sandbox / _HOSTS).open("xb") as copy:
        copy.write(content)
    settings = (sandbox / _RESOLV_CONF).read_bytes()
    return replace(
        facts,
        resolvers=files.resolvers(settings),
        search_domains=resolv_conf.parse(settings.decode(errors="replace")).search or (),
        extra_hosts=_entries((sandbox / _HOSTS).read_text(errors="replace")),
    )


def _entries(hosts: str) -> list[tuple[str, str]]:
    """Return each name of a hosts(5) file with its address."""
    lines = (line.partition("#")[0].split() for line in hosts.splitlines())
    return [(name, fields[0]) for fields in lines for name in fields[1:]]
