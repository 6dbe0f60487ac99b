"""The workloads. Each starts its servers on a network, waits until they answer, and returns its client."""

import os
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ..harness.lab import Lab, need, parse_load
from ..harness.procs import Unavailable, brief, until
from ..harness.stats import Load
from ..host import stores, web
from .networks import APP, CLIENT, OUTSIDE, STORE, WEB, Network

PYTHON = "/usr/bin/python3"
"""Debian's interpreter, which has its packages of Flask, redis and requests."""

_PROGRAMS = Path(__file__).with_name("programs")
_APP_PORT = 9000
_NO_PROXY = {"no_proxy": "*", "NO_PROXY": "*"}
_REDIS_VARIABLES = {"REDIS_HOST": STORE}
_START_S = 60.0
_PROBE_S = 2
_FPM_CONFIG = """\
[global]
error_log = /dev/null
log_level = error
[pool]
user = nobody
group = nogroup
listen = {listen}
listen.mode = 0666
clear_env = no
pm = static
pm.max_children = 4
"""

Client = Callable[[], Load]


class Stack:
    """The programs of one workload on one network. `cleanup` stops them, and `name` is unique within the run."""

    def __init__(self, network: Network, name: str, cleanup: ExitStack) -> None:
        self.lab, self.network, self.name, self._cleanup = network.lab, network, name, cleanup
        self.seconds = f"{self.lab.settings.requests_s:g}"
        self._servers: dict[str, subprocess.Popen[bytes]] = {}

    def part(self, suffix: str) -> Stack:
        """Return another stack on the same network, which ends with this one."""
        return Stack(self.network, f"{self.name}-{suffix}", self._cleanup)

    def file(self, suffix: str) -> Path:
        """Return the path for a file of this stack, in a folder that its servers can write."""
        folder = self.lab.folder / f"stack-{self.name}"
        folder.mkdir(exist_ok=True)
        if self.network.user is not None:
            os.chown(folder, self.network.user, self.network.user)
        return folder / suffix

    def serve(self, program: str, argv: Sequence[str], variables: Mapping[str, str] | None = None) -> None:
        """Start a server, with further environment variables."""
        need(argv[0])
        log = self.file(f"{program}.log")
        command = self.network.command(program, argv)
        self._servers[program] = self.lab.procs.spawn(command, out=log, err=log, env=variables)
        self._cleanup.callback(self.lab.procs.stop, self._servers[program])

    def run(self, argv: Sequence[str], allowed: str = "") -> str:
        """Run a client and return its output. Raises Unavailable if it fails, or if a server has ended."""
        command = self.network.command(CLIENT, argv, allowed)
        try:
            return self.lab.procs.run(
                command, seconds=30 + 3 * self.lab.settings.requests_s, env=_NO_PROXY, name=Path(argv[0]).name
            )
        finally:
            self.check_servers()

    def wait(self, *probe: str) -> None:
        """Run a client until it succeeds."""
        need(probe[0])
        failure = ""

        def answers() -> bool:
            nonlocal failure
            try:
                self.run(probe)
            except Unavailable as error:
                self.check_servers()
                failure = str(error)
                return False
            return True

        try:
            until(answers, "the first answer", _START_S, pause=0.05)
        except Unavailable as error:
            self.check_servers()
            raise Unavailable(f"{error}: {failure}") from None

    def wait_for_port(self, program: str, port: int) -> None:
        """Connect to a TCP port until that succeeds. An attempt may hang if the server has no address yet."""
        self.wait("timeout", str(_PROBE_S), "bash", "-c", f": </dev/tcp/{self.network.address(program)}/{port}")

    def wait_for_page(self, url: str) -> None:
        """Request a page until it is served."""
        self.wait("curl", "--disable", "--fail", "--silent", "--show-error", "--max-time", "5", url)

    def check_servers(self) -> None:
        """Raise Unavailable if a server has ended."""
        for program, server in self._servers.items():
            if server.poll() is not None:
                log = self.file(f"{program}.log").read_text(errors="replace")
                raise Unavailable(f"the server {program} ended: {brief(log)}")


def program_file(lab: Lab, name: str) -> str:
    """Return the path of a file of programs/, in a copy that servers can read after they have changed their user."""
    path = lab.folder / name
    if not path.exists():
        shutil.copy(_PROGRAMS / name, path)
        path.chmod(0o644)
    return str(path)


def php_fpm() -> str:
    """Return the PHP-FPM program, which Debian names by its version."""
    return shutil.which("php-fpm") or max(map(str, Path("/usr/sbin").glob("php-fpm*")), default="php-fpm")


def start_nginx(stack: Stack, location: str = "", program: str = WEB, path: str = "/") -> None:
    """Start nginx, which serves a file unless `location` has other directives, and wait for its first page."""
    stack.serve(program, web.nginx(stack.lab, stack.name, str(web.PORT), location=location, owner=stack.network.user))
    stack.wait_for_page(_url(program, path))


def _start_redis(stack: Stack) -> None:
    stack.serve(STORE, stores.redis(stack.lab)("0.0.0.0", stores.REDIS_PORT))
    stack.wait("redis-cli", "-h", STORE, "ping")


def _url(program: str = WEB, path: str = "/") -> str:
    return f"http://{program}:{web.PORT}{path}"


def _wrk(stack: Stack, host: str, *, keep_alive: bool = True, allowed: str = "") -> Client:
    need("wrk")
    argv = web.wrk(stack.lab, f"{host}:{web.PORT}", keep_alive=keep_alive)
    return lambda: web.parse_load(stack.run(argv, allowed))


def timed(stack: Stack, *argv: str) -> Client:
    """Return one of the benchmark's own clients, whose last argument is its duration."""
    need(argv[0])
    return lambda: parse_load(stack.run([*argv, stack.seconds]))


def start_gunicorn(stack: Stack, site: str, variables: Mapping[str, str]) -> str:
    """Serve a Python file's `app`, and return the directives with which nginx passes requests to it."""
    options = ["--workers=3", "--preload", "--log-level=error", f"--bind=0.0.0.0:{_APP_PORT}"]
    stack.serve(APP, ["gunicorn", *options, f"--chdir={Path(site).parent}", f"{Path(site).stem}:app"], variables)
    stack.wait_for_port(APP, _APP_PORT)
    return f"proxy_pass http://{APP}:{_APP_PORT};"


def start_php(stack: Stack, site: str, variables: Mapping[str, str], *, unix: bool = False) -> str:
    """Serve a PHP file, and return the directives with which nginx passes requests to it."""
    socket, config = stack.file("fpm.sock"), stack.file("fpm.conf")
    config.write_text(_FPM_CONFIG.format(listen=socket if unix else f"0.0.0.0:{_APP_PORT}"))
    stack.serve(APP, [php_fpm(), "--nodaemonize", "--force-stderr", "--fpm-config", str(config)], variables)
    if not unix:
        stack.wait_for_port(APP, _APP_PORT)
    upstream = f"unix:{socket}" if unix else f"{APP}:{_APP_PORT}"
    parameters = {"REQUEST_METHOD": "GET", "REQUEST_URI": "/", "HTTP_HOST": "$http_host", "SCRIPT_FILENAME": site}
    directives = [f"fastcgi_pass {upstream};", *(f"fastcgi_param {key} {value};" for key, value in parameters.items())]
    return " ".join(directives)


def _gunicorn(stack: Stack) -> Client:
    _start_redis(stack)
    start_nginx(stack, start_gunicorn(stack, program_file(stack.lab, "flask_site.py"), _REDIS_VARIABLES))
    return _wrk(stack, WEB)


def _php(stack: Stack, *, unix: bool) -> Client:
    _start_redis(stack)
    start_nginx(stack, start_php(stack, program_file(stack.lab, "site.php"), _REDIS_VARIABLES, unix=unix))
    return _wrk(stack, WEB)


def go_client(lab: Lab) -> str:
    """Return the path of the Go client, which is built on first use."""
    need("go")
    client = lab.folder / "go-client"
    if not client.exists():
        lab.procs.run(["go", "build", "-o", str(client), program_file(lab, "get.go")], seconds=300)
    return str(client)


def _go(stack: Stack) -> Client:
    client = go_client(stack.lab)
    start_nginx(stack)
    return timed(stack, client, _url(), str(web.CONNECTIONS))


def _node(stack: Stack) -> Client:
    start_nginx(stack)
    return timed(stack, "node", program_file(stack.lab, "get.js"), _url(), str(web.CONNECTIONS))


def _requests(stack: Stack) -> Client:
    start_nginx(stack)
    return timed(stack, PYTHON, "-I", program_file(stack.lab, "get.py"), _url())


def _redis_by_name(stack: Stack) -> Client:
    _start_redis(stack)
    client = stores.RedisClient(stack.lab, stack.run, stores.REDIS_PORT)
    return partial(client.new_connections_load, STORE)


def _lookup(stack: Stack) -> Client:
    _start_redis(stack)
    return timed(stack, *stack.lab.lookup, STORE)


def _outside(stack: Stack, *, allowed: str = "") -> Client:
    start_nginx(stack, program=OUTSIDE)
    return _wrk(stack, OUTSIDE, keep_alive=False, allowed=allowed)


def _udp(stack: Stack) -> Client:
    stack.serve(APP, [*stack.lab.udp, "echo", "0.0.0.0", str(_APP_PORT)])
    argv = *stack.lab.udp, "renew", stack.network.address(APP), str(_APP_PORT), "100"
    stack.wait(*argv, "0")
    return timed(stack, *argv)


def _nginx(stack: Stack, *, keep_alive: bool) -> Client:
    start_nginx(stack)
    return _wrk(stack, WEB, keep_alive=keep_alive)


#: The workloads, by the names that `--only` takes. report/workloads.py describes them.
WORKLOADS: dict[str, Callable[[Stack], Client]] = {
    "gunicorn": _gunicorn,
    "php": partial(_php, unix=False),
    "php-unix": partial(_php, unix=True),
    "go": _go,
    "node": _node,
    "requests": _requests,
    "redis-name": _redis_by_name,
    "lookup": _lookup,
    "outside": _outside,
    "outside-allowed": partial(_outside, allowed=f"{OUTSIDE}:{web.PORT}"),
    "udp": _udp,
    "nginx-new": partial(_nginx, keep_alive=False),
    "nginx-kept": partial(_nginx, keep_alive=True),
}
