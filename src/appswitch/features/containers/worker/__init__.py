"""The worker's part of containers: sockets and listeners on the engine's network.

Start reading at `extension`, which gives each container's program an `EngineNetwork` (`engine_network`) in place of the
host's network. Its outside connections are made in the network namespace that the engine has created. Its listeners are
opened there too, and that class decides at which addresses, and for which clients.

An exec, or a pod's next container, is a further program in the same namespace, and has the same worker. The choice
between a direct connection and the engine's network is not made here, but by `model/routing/route.py`.
"""
