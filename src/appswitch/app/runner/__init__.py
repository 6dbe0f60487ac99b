"""The runner: the background process that starts, watches and stops the parts of one running application.

Start reading at `runner.py`, which brings each instance (`instance.py`) to the requested state. `server.py` is the main
loop, and `clients.py` has its connections to commands. `sandbox_requests.py` answers those from inside a sandbox.

A part starts when `dependencies.py` allows. The runner then asks the switch who listens, as often as `polling.py` says,
until the part is ready, and afterwards when the switch reports a new listener (`notices.py`).
`url_ports.py` then opens the ports of its URLs. `screen.py` turns its
output into lines for the log, and `warnings.py` finds what the user should be told of. When the part exits,
`daemons.py` finds what it has left behind, and `exits.py` decides whether it has failed, and when it restarts.
`stopper.py` drains and stops each part after those that need it.

`inputs.py` gives each process its input. A start command's is the terminal of `console.py`, whose Ctrl-C and Ctrl-Z
`job_control.py` follows. `full_screen.py` logs what is drawn there.

`copy_docker.py` gives the copy its own Docker. It holds the socket (`docker_socket.py`), follows the engine
(`docker_engine_watch.py`, `docker_covers.py`), and starts the proxy when that is needed (`docker_proxy.py`).
`docker_clients.py` admits the clients, and `docker_gateways.py` opens the ports at which containers call the parts.

`delegates.py` forks a process for a command such as `app run`, which then need not load its modules.

`deploy.py` replaces running instances: `updates.py` decides which, and `deploy_order.py` when. `turns.py` lets one
command at a time do that.

Besides the parts, it runs the programs of `markers.py` for other hosts, and those of `dialers.py` for browser windows.
`window_requests.py` opens such a window for a program of the copy.
"""
