"""`appswitch ui`: serves a live map of the traffic between services on loopback, and opens it in a browser."""

import os
import socket
import threading
import webbrowser
from contextlib import ExitStack

from appswitch.cli.main import print_status
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.cli.ui.copies import CopyStates
from appswitch.cli.ui.site import BrowserLaunch, MapSite
from appswitch.client import Client
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import pack
from appswitch.switch.api.web import Application, HttpServer
from appswitch.util.text.listen_address import LOOPBACK
from appswitch.util.text.number import whole


def main(values: Values) -> int:
    text = values.one("--port")
    requested_port = 0 if text is None else whole(text.strip(), 1, 65535)
    if requested_port is None:
        raise UsageError(f"--port takes a port from 1 to 65535, not {text!r}")
    client = Client(values.one("--run-dir"))
    client.status()  # fails early if no switch is up
    run_dir = paths.explicit_run_dir(values.one("--run-dir"), {})
    with _listen(requested_port) as listener, ExitStack() as stack:
        port = listener.getsockname()[1]
        site: MapSite = MapSite(
            client,
            CopyStates(values.one("--run-dir")).read,
            ["--run-dir", run_dir.path] if run_dir else [],
            lambda: print_status(f"A browser has opened it. For another: {site.url(port)}"),
        )
        url = site.url(port)
        print_status(f"The map is at {url}\nThe link works once. Press Ctrl-C to stop.")
        if "SSH_CONNECTION" in os.environ:
            print_status(f"To reach it from your own machine: ssh -L {port}:{LOOPBACK}:{port} {socket.gethostname()}")
        applications: dict[socket.socket, Application] = {listener: site.answer}
        if not values.flag("--no-browser") and any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"))):
            launch = stack.enter_context(_listen(0))
            sock_diag.mark_as_private(launch)  # a sandbox with host ports has our user too
            applications[launch] = BrowserLaunch(url).answer
            address = f"http://{LOOPBACK}:{launch.getsockname()[1]}/"
            threading.Thread(target=webbrowser.open, args=(address,), daemon=True).start()
        HttpServer(applications, _user_of).serve()
    return 0


def _user_of(sock: socket.socket) -> int | None:
    """Return the user of a client at this machine's loopback, or None if that is unknown."""
    try:
        client, server = ((pack(address), port) for address, port in (sock.getpeername(), sock.getsockname()))
        return sock_diag.tcp_owner(client, server)
    except OSError:
        return None


def _listen(port: int) -> socket.socket:
    try:
        return socket.create_server((LOOPBACK, port))
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise SwitchError(f"cannot listen at {LOOPBACK}:{port} ({reason}): choose another port with --port") from None


COMMAND = Command(
    "ui",
    "[OPTIONS]",
    "Open a live map of who talks to whom in your browser.",
    (
        Option("--port", "PORT", f"serve the page at this port of {LOOPBACK} (default: any free one)"),
        Option("--no-browser", "", "only print the link"),
        RUN_DIR,
    ),
    main,
    """
The page is read-only, and shows what your user may see. It is served only on loopback, until Ctrl-C. To view it on
another machine, forward the port:

    ssh -t -L 8400:127.0.0.1:8400 HOST appswitch ui --port 8400""",
)
