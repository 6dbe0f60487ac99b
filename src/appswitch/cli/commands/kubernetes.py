"""`appswitch kubernetes`: the entry points of the DaemonSet's two containers, the node agent and the installer."""

import logging
import os
import signal
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path

from appswitch.cli.main import print_status
from appswitch.cli.parsing.options import RUN_DIR, Option, UsageError, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.cli.settings.sources import collect
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.features.kubernetes import install, monitor, uninstall
from appswitch.features.kubernetes.joining import Joiner
from appswitch.features.kubernetes.state import AgentState
from appswitch.model.identity import Refusal
from appswitch.switch.settings.parsers import host_name
from appswitch.switch.settings.spec import SETTINGS, ClusterSpec

_CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
#: The settings that the agent passes on when it creates or joins a cluster.
_JOIN_SETTINGS = (ClusterSpec.secure, ClusterSpec.unencrypted, ClusterSpec.port_range, ClusterSpec.tunnel_range)


def main(values: Values) -> int:
    subcommand, args = COMMAND.resolve(values)
    if os.geteuid() != 0:
        raise SwitchError("this needs root, as containers do: run it with sudo, or in the DaemonSet")
    return subcommand.run(values, args)


def _run_agent(values: Values, _: list[str]) -> int:
    node, secret, address = values.one("--node"), values.one("--cluster-secret"), values.one("--node-address")
    if not node:
        raise UsageError("give this node's name with --node")
    if secret and not (secret.count("/") == 1 and address):
        raise UsageError("--cluster-secret takes NAMESPACE/NAME, and needs --node-address")
    cluster = collect(values, os.environ, 0).cluster
    if cluster.secure and not secret and (values.flag("--secure") or ClusterSpec.secure.variable in os.environ):
        raise UsageError("--secure needs --cluster-secret")
    try:
        from appswitch.features.kubernetes import agent, api
    except ModuleNotFoundError as error:
        raise SwitchError(
            f"the agent needs the Kubernetes client library ({error}): pip install 'appswitch[kubernetes]'"
        ) from None
    _set_up_service()
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid=0)
    server, name = api.Api(node, values.one("--kubeconfig")), None
    with suppress(SwitchError):  # if the node's name is too long, the switch chooses a host name
        name = host_name(node)
    keys = {setting.attribute for setting in _JOIN_SETTINGS}
    settings = {key: text for key, text in cluster.founding_request().items() if key in keys}
    joiner = Joiner(server, secret, run_dir, {**settings, "interface": address, "name": name}) if secret else None
    state = AgentState(node, ignore_other_policies=values.flag("--ignore-other-policies"))
    ready_file = values.one("--ready-file")
    agent.Agent(server, state, run_dir, Path(ready_file) if ready_file else None, values.one("--status-file")).run(
        joiner
    )


def _change_node(action: str, values: Values, _: list[str]) -> int:
    """Install or uninstall. In the container, this re-executes the command on the host with --on-host."""
    names = (paths.RUN_DIR_VARIABLE, *(setting.variable for setting in SETTINGS.values()))
    settings = {name: os.environ[name] for name in names if name in os.environ}
    if run_dir := values.one("--run-dir"):
        settings[paths.RUN_DIR_VARIABLE] = run_dir
    socket = values.one("--containerd") or _CONTAINERD_SOCKET
    arguments = ["kubernetes", action, "--containerd", socket]
    try:
        if values.flag("--on-host"):
            (install.set_up if action == "install" else uninstall.tear_down)(socket, settings)
        elif action == "install" and (status_file := values.one("--status-file")):
            command = [str(install.own_release() / "bin/appswitch"), *arguments]
            if code := subprocess.run(command, env=os.environ | settings).returncode:
                return code
            _set_up_service()
            monitor.run(arguments, settings, status_file)
        else:
            release_fd = install.enter_host()
            if action == "install":
                install.check_node(socket)
            if action == "install" or install.HOME.exists():
                install.execute_on_host(release_fd, [*arguments, "--on-host"], settings)
    except Refusal as refusal:
        raise SwitchError(str(refusal)) from None
    except (OSError, subprocess.SubprocessError) as error:
        raise SwitchError(
            f"cannot {action} on the node ({error}): the container must be privileged and have `hostPID: true`, "
            f"and the node's {install.HOME} must be writable"
        ) from None
    return print_status(f"This node has {install.own_release().name if action == 'install' else 'no AppSwitch'}.")


def _set_up_service() -> None:
    """Prepare to run until the kubelet stops the container."""
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", level=logging.INFO)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))


_NODE_OPTIONS = (
    Option("--containerd", "SOCKET", f"containerd's socket on the node (default: {_CONTAINERD_SOCKET})"),
    Option("--on-host", help="the release is on the node already, and this runs there"),
)
_AGENT = Subcommand(
    "agent",
    "",
    "run the node agent",
    _run_agent,
    "Report Services, pod labels and NetworkPolicies to this node's switch.",
    (
        Option("--node", "NAME", "this node's name in Kubernetes"),
        Option("--kubeconfig", "FILE", "credentials (default: the pod's service account)"),
        Option("--cluster-secret", "NS/NAME", "join the nodes' switches through this Secret"),
        Option("--node-address", "ADDR", "where the other nodes' switches reach this one"),
        *_JOIN_SETTINGS,
        Option("--ignore-other-policies", help="connect pods directly despite Calico's or Cilium's policies"),
        Option("--ready-file", "FILE", "create this file after the first sync"),
        Option("--status-file", "FILE", "keep the state for probes in this file"),
    ),
    examples=("--node node-1 --kubeconfig admin.conf",),
    details="""
It needs the extra appswitch[kubernetes]. Without an agent, pods use the pod network and kube-proxy. --secure,
--unencrypted, --port-range and --tunnel-range apply when it creates or joins a cluster.""",
)
_INSTALL = Subcommand(
    "install",
    "",
    "install AppSwitch on this node",
    partial(_change_node, "install"),
    "Install AppSwitch on this node, from the DaemonSet's privileged container.",
    (
        Option("--status-file", "FILE", "stay, keep the switch up, and keep the state for probes in this file"),
        *_NODE_OPTIONS,
    ),
    examples=("", "--containerd /run/k3s/containerd/containerd.sock"),
)
_UNINSTALL = Subcommand(
    "uninstall",
    "",
    "remove AppSwitch from this node",
    partial(_change_node, "uninstall"),
    "Remove AppSwitch from this node, from a privileged container.",
    _NODE_OPTIONS,
)
COMMAND = ParentCommand(
    "kubernetes",
    "Run the node agent, or install AppSwitch on a node, or remove it.",
    (_AGENT, _INSTALL, _UNINSTALL),
    (RUN_DIR,),
    "The manifests run these commands for you. See docs/guides/kubernetes.md.",
    main=main,
)
