"""Values and decisions for containers. An *engine* is Docker, Podman or Kubernetes' runtime.

Start with `container`, which describes one container. `engine_tags` expresses the engine's network isolation as tags,
and `namespace_changes` updates them.

A connect() to an address that an engine has assigned is decided in `engine_namespace`. It applies the same policy as to
a virtual IP, and then connects directly if both containers share a network, or else over the engine's. When a container
gets firewall rules, `detours` turns virtual IPs into engine addresses, so that its traffic passes those rules.
"""
