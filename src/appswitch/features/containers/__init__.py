"""Runs containers under the switch, by adding to what runc does (docs/containers.md).

An engine (Docker, Podman or containerd) calls our runc wrapper `appswitch-runc` (native/container). The wrapper asks
`features.containers.runtime.operations`, which uses these modules:
- `runc` parses the engine's request to runc, and `engines` reads what the engine knows about the container.
- `options` derives its name, tags and options from that, and `placement` fits it among the running containers.
- `spec` and `profile` modify its OCI configuration and its seccomp profile.
- `init` talks to `appswitch-init`, which runs before the container's program. `network` sets up its network namespace.

`install` and `engine_settings` register the wrapper as a runtime of an engine.
"""
