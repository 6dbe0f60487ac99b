"""Runs containers under the switch, by adding to what runc does (docs/guides/containers.md).

When a container starts, its engine (Docker, Podman or containerd) calls our runc wrapper (native/container/runc.c).
That asks `runtime/operations.py` and calls runc, and then `init.c` confines itself and becomes the program. Start
reading at `operations`, which uses the other modules of `runtime/`:

- `runc` parses the engine's request to runc, and `engines/` reads what the engine knows about the container.
- `options` derives its name, tags and options from that, and `placement` fits it among the running containers.
- `spec` and `profile` modify its OCI configuration and its seccomp profile.
- `init` talks to `appswitch-init`, which runs before the container's program. `network` sets up its network namespace.

The *engine namespace* is the network namespace that the engine has made for a container or pod. The programs run in a
second one. An exec or a pod's next container is a further program in that same namespace
(`runtime/network_sharing.py`), on the same worker. `linux/isolation/socket_guard.py` then replaces Landlock, which
would keep them apart.

`supervisor/`, `worker/` and `relay/` are this feature's parts of those processes. `install` registers the wrapper as a
runtime of an engine.
"""
