"""The two programs that the DaemonSet runs on each node. Both are clients of the switch.

The installer (`install`, `host`, `obstacles`) copies AppSwitch to the node, starts the switch and configures
containerd. It then keeps the switch up (`monitor`); `uninstall` undoes it all. The node agent (`agent`) watches the API
server and reports Services and pods to the switch; `joining` joins the switches into a cluster. Both answer the
kubelet through `probe`. `services`, `pods` and `state` are pure. Only `api` needs the optional client library.
"""
