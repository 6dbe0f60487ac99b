"""A proxy of Docker's API that gives a copy its own containers (docs/guides/docker.md).

A *copy* is one running application. A *separate* copy, that of a git worktree, of a second clone or of `--as`, has a
prefix before the names of its containers, volumes and networks. The *main* copy has none. The engine holds all state,
in labels. `images/` gives a separate copy private tags, and `buildkit/` does that for builds over HTTP/2.
`seeding/` fills its new volumes with the data of another copy.

Start reading at `endpoints.py`, which says what happens to each request, and at `proxy.py`, which does that. The
decisions are in `names.py`, `creation.py`, `filters.py`, `replies.py` and `ports.py`. `exchange.py` speaks HTTP to a
client, and `engine.py` to the engine.

The proxy is a program of the copy (`program.py`), so it listens on the copy's localhost. It follows the containers
(`tracker.py`), forwards their ports (`forwarding.py`), and serves their `host-gateway` (`gateways.py`). The copy's
runner starts it, and does for it what needs the machine's network (`link.py`). Commands use `contexts.py` to find the
engine, and `housekeeping.py` to stop and remove containers. `app/store/docker_owners.py` chooses the prefix.
"""
