"""Containers: what the switch adds to runc's work (docs/containers.md).

An engine calls `appswitch-runc` (native/container), which asks `switch.container_runtime`. That uses these:

command_line   what the engine wants of runc
engines        what Docker, Podman and Kubernetes know of a container
wishes         its name, tags and options, decided from that
spec, profile  the changes to its OCI configuration and its seccomp profile
init           the exchange with `appswitch-init`, which runs before its program
network        its two network namespaces, and its hosts file

`install` and `engine_settings` make the runtime known to an engine.
"""
