"""The workloads that are whole applications, from Debian's packages: WordPress and Django, each with its database."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from ..harness.lab import need
from ..harness.procs import Unavailable, brief
from ..host import stores, web
from . import stacks
from .networks import CLIENT, NOBODY, STORE, WEB
from .stacks import PYTHON, Client, Stack

_MARIADB_PORT = 3306
_SETUP_S = 120.0
#: A page takes tens of milliseconds. Fewer clients and longer runs keep unfinished requests from distorting the rate.
_CONNECTIONS = 4
_DURATION_FACTOR = 3


def _wordpress(stack: Stack) -> Client:
    need("mariadb-install-db", "php")
    data, as_owner = _data_folder(stack)
    options = ["--no-defaults", f"--datadir={data}"]
    stack.lab.procs.run([*as_owner, "mariadb-install-db", *options, "--skip-name-resolve"], seconds=_SETUP_S)
    # As in MariaDB's container image, the server does not look its clients up.
    server = ["--bind-address=0.0.0.0", f"--socket={data}/socket", "--skip-grant-tables", "--skip-name-resolve"]
    stack.serve(STORE, [*as_owner, "mariadbd", *options, *server])
    stack.wait_for_port(STORE, _MARIADB_PORT)

    variables = {"WORDPRESS_DB_HOST": STORE}
    site = stacks.program_file(stack.lab, "wordpress.php")
    _install(stack, ["php", site], variables)
    stacks.start_nginx(stack, stacks.start_php(stack, site, variables))
    return _pages(stack, "/", "Hello world!")


def _django(stack: Stack) -> Client:
    data, as_owner = _data_folder(stack)
    options = ["--no-sync", "--auth=trust", "--username=postgres", "--locale=C.UTF-8"]
    stack.lab.procs.run([*as_owner, stores.postgres_program("initdb"), *options, str(data)], seconds=_SETUP_S)
    (data / "pg_hba.conf").write_text("host all all all trust\n")
    stack.serve(STORE, [*as_owner, stores.postgres_program("postgres"), "-D", str(data), "-h", "0.0.0.0", "-k", ""])
    stack.wait(stores.postgres_program("pg_isready"), "-h", STORE, "-U", "postgres")

    variables = {"DB_HOST": STORE}
    site = stacks.program_file(stack.lab, "django_site.py")
    cookie = _install(stack, [PYTHON, "-I", site], variables).strip()
    stacks.start_nginx(stack, stacks.start_gunicorn(stack, site, variables), path="/admin/login/")
    return _pages(stack, "/admin/auth/user/", "user19", ["-H", f"Cookie: {cookie}"])


def _data_folder(stack: Stack) -> tuple[Path, list[str]]:
    """Return a new folder for a database, and the prefix that runs a command as its owner, who must not be root."""
    (data := stack.file("data")).mkdir(mode=0o700)
    os.chown(data, NOBODY, NOBODY)
    ids = [f"--reuid={NOBODY}", f"--regid={NOBODY}", "--keep-groups"]
    return data, ["setpriv", *ids, "--pdeathsig=keep", "env", "--chdir=/"]


def _install(stack: Stack, argv: Sequence[str], variables: dict[str, str]) -> str:
    """Run an application's installer, and return its output."""
    return stack.lab.procs.run(stack.network.command(CLIENT, argv), seconds=_SETUP_S, env=variables)


def _pages(stack: Stack, path: str, expected: str, headers: Sequence[str] = ()) -> Client:
    """Return a client for one page. Raises Unavailable if that lacks a text from the database, as a redirect would."""
    need("wrk")
    url = f"http://{WEB}:{web.PORT}{path}"
    if expected not in (page := stack.run(["curl", "--disable", "--silent", "--include", *headers, url])):
        raise Unavailable(f"{url} does not show {expected!r}: {brief(page)}")
    seconds = round(_DURATION_FACTOR * stack.lab.settings.requests_s)
    wrk = ["wrk", "--threads=1", f"--connections={_CONNECTIONS}", "--timeout=30s", *headers]
    stack.run([*wrk, "--duration=1s", url])  # each worker loads its code
    return lambda: web.parse_load(stack.run([*wrk, f"--duration={seconds}s", url]))


#: These precede those of `stacks.WORKLOADS`.
WORKLOADS: dict[str, Callable[[Stack], Client]] = {"wordpress": _wordpress, "django": _django}
