"""`appswitch kubernetes`: the entry points of the DaemonSet's two containers, the node agent and the installer."""

from __future__ import annotations

import logging
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

from appswitch.cli.main import print_status
from appswitch.cli.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.kubernetes import install
from appswitch.kubernetes.joining import Joiner
from appswitch.kubernetes.state import AgentState
from appswitch.switch.settings.parsers import host_name
from appswitch.switch.settings.spec import SETTINGS

_CONTAINERD_SOCKET = "/run/containerd/containerd.sock"


def main(values: Values) -> int:
    if values.args not in (["agent"], ["install"]):
        raise UsageError("expected agent or install")
    if os.geteuid() != 0:
        raise SwitchError("this needs root, as containers do: run it with sudo, or in the DaemonSet")
    return _run_agent(values) if values.args == ["agent"] else _install(values)


def _run_agent(values: Values) -> int:
    node, secret, address = values.one("--node"), values.one("--cluster-secret"), values.one("--node-address")
    if not node:
        raise UsageError("give this node's name with --node")
    if secret and not (secret.count("/") == 1 and address):
        raise UsageError("--cluster-secret takes NAMESPACE/NAME, and needs --node-address")
    try:
        from appswitch.kubernetes import agent, api
    except ModuleNotFoundError as error:
        raise SwitchError(
            f"the agent needs the Kubernetes client library ({error}): pip install 'appswitch[kubernetes]'"
        ) from None
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", level=logging.INFO)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid=0)
    server, name = api.Api(node, values.one("--kubeconfig")), None
    with suppress(SwitchError):  # if the node's name is too long, the switch chooses a host name
        name = host_name(node)
    joiner = Joiner(server, secret, run_dir, {"interface": address, "name": name}) if secret else None
    state = AgentState(node, ignore_other_policies=values.flag("--ignore-other-policies"))
    ready_file = values.one("--ready-file")
    agent.Agent(server, state, run_dir, Path(ready_file) if ready_file else None).run(joiner)


def _install(values: Values) -> int:
    """Install AppSwitch on the node. In the container, this re-executes the command on the host with --on-host."""
    names = (paths.RUN_DIR_VARIABLE, *(setting.variable for setting in SETTINGS.values()))
    settings = {name: os.environ[name] for name in names if name in os.environ}
    if run_dir := values.one("--run-dir"):
        settings[paths.RUN_DIR_VARIABLE] = run_dir
    try:
        if not values.flag("--on-host"):
            install.move_to_host([*sys.argv[1:], "--on-host"], settings)
        install.set_up(values.one("--containerd") or _CONTAINERD_SOCKET, settings)
    except OSError as error:
        raise SwitchError(
            f"cannot install on the node ({error}): the container must be privileged and have `hostPID: true`, "
            f"and the node's {install.HOME} must be writable"
        ) from None
    return print_status(f"This node has {install.own_release().name}.")


COMMAND = Command(
    "kubernetes",
    "agent | install [OPTIONS]",
    "Run the node agent, or install AppSwitch on a node. The DaemonSet does both.",
    (
        Option("--node", "NAME", "agent: this node's name in Kubernetes"),
        Option("--kubeconfig", "FILE", "agent: credentials (default: the pod's service account)"),
        Option("--cluster-secret", "NS/NAME", "agent: join the nodes' switches through this Secret"),
        Option("--node-address", "ADDR", "agent: where the other nodes' switches reach this one"),
        Option("--ignore-other-policies", help="agent: connect pods directly despite Calico's or Cilium's policies"),
        Option("--ready-file", "FILE", "agent: create it after the first sync"),
        Option("--containerd", "SOCKET", f"install: containerd's socket on the node (default: {_CONTAINERD_SOCKET})"),
        Option("--on-host", help="install: the release is on the node already, and this runs there"),
        RUN_DIR,
    ),
    main,
    """
The agent reports Services, pod labels and NetworkPolicies to the switch. It needs the extra appswitch[kubernetes].
Without an agent, pods use the pod network and kube-proxy. See docs/kubernetes.md.""",
    takes_args=True,
)
