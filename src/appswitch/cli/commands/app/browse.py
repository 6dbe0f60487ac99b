"""`appswitch app browse`: opens a browser window whose localhost is one copy's (`app/browse/`)."""

import os
import shlex
import socket
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from appswitch.app.browse import browsers, policies, proxy, settings, urls, waiting, window
from appswitch.app.browse.browsers import Browser
from appswitch.app.browse.profiles import BrowserDir, BrowserRecord
from appswitch.app.browse.proxy import ProxyConnection, ProxyOptions
from appswitch.app.copy import planning
from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.copy.locate import Locator
from appswitch.app.file.document import format_names
from appswitch.app.parts import listing
from appswitch.app.runner import window_requests
from appswitch.app.sandbox.store import ConfinementStore
from appswitch.app.session import Session
from appswitch.app.store import identity, state
from appswitch.app.store.state import RunStatus
from appswitch.cli.commands.app import arguments
from appswitch.cli.main import print_result, print_status, print_stderr, warn
from appswitch.cli.parsing.options import Option, UsageError, Values
from appswitch.control import state_homes, wire
from appswitch.control.errors import SwitchError
from appswitch.features.apps.browse import socks
from appswitch.features.apps.browse.upstream import UpstreamProxies
from appswitch.launch import confine
from appswitch.linux.isolation import apparmor_label
from appswitch.model.sandbox.user_folders import FIREFOX

PROXY_ONLY = Option("--proxy-only", "", "start no browser, but serve the proxy until Ctrl-C, as for another machine")
ANY_USER = Option("--any-user", "", "let every user of this machine use the proxy, as WSL needs")
#: Seconds to wait for the runner, and for the dialer.
_TIMEOUT = 60.0
_INSTRUCTIONS = """
This proxy leads into {name} until you press Ctrl-C. To reach it from another machine, run this there:

    ssh -N -L {port}:{address}:{port} {host}

Start Chromium or Chrome there with a profile of its own:

    chromium "--user-data-dir=$HOME/appswitch-{name}" {options}

For Firefox, copy {file} into a new profile.
"""


def browse(values: Values, args: list[str]) -> int:
    """Open a URL, or the copy's own, in the copy's window."""
    locator = Locator(arguments.parse(values))
    if confine.is_nested():
        return _ask_own_runner(values, locator, args)
    if args and values.flag(PROXY_ONLY.name):
        raise UsageError(f"{PROXY_ONLY.name} opens no window: leave the URL out")
    apparmor_label.leave_own_profile()  # otherwise the browser would inherit it
    run = locator.run()
    copy, current = run.state, _check_runner(run)
    homes, folder = locator.copies.homes, str(run.file.parent)
    directory = BrowserDir.of_copy(homes, _browser_name(run), BrowserRecord(run.name, folder, state.machine_id()))
    state_homes.record(directory.home, copy.run_dir, permanently=True)  # so that every sandbox can hide it
    if values.flag(PROXY_ONLY.name):
        with closing(_connect_proxy(values, directory, homes)) as connection:
            return _serve_proxy(directory, connection)
    _refuse_copy_names(locator.copies, args)
    browser, read_rows = _find_browser(homes), partial(_rows, run)
    pages = waiting.for_pages(run.name, read_rows) if not args or urls.needs_page(args[0]) else []
    url = _url(run, pages, args)
    with closing(_connect_proxy(values, directory, homes)) as connection:
        if not pages and not window_requests.is_for_program(os.environ):  # that may listen only after this has exited
            waiting.for_port(run.name, url, connection.port, read_rows)
        window.open_url(browser, directory, connection, url)
    print_status(f"opened {url} in the window of {current.name}")
    if not args and pages[1:]:
        print_stderr(f"it also serves {format_names(pages[1:])}")
    return 0


def _ask_own_runner(values: Values, locator: Locator, args: list[str]) -> int:
    """Have the runner open the window of the copy in which this command runs. Raises SwitchError."""
    own = locator.copies.enclosing()
    has_options = values.flag(PROXY_ONLY.name) or values.flag(ANY_USER.name)
    if own is None or has_options or locator.run().state.path != own.state.path:
        raise SwitchError(
            "under AppSwitch, this command only opens its own copy's window: run it in a terminal outside"
        )
    if window_requests.is_for_program(os.environ) and window_requests.is_declined([own.file.parent, Path()]):
        return 0
    copy, current = own.state, _check_runner(own)
    if (sock := copy.connect()) is None:
        raise SwitchError(f"{current.name} is stopping: run `appswitch app up` outside")
    with closing(Session(copy, sock, lambda *_: None)) as session:
        exit_code, lines = session.ask("browse", url=args)
    for line in lines:
        if line.startswith("appswitch: "):
            print_stderr(line.removeprefix("appswitch: "))
        else:
            print_status(line)
    return int(exit_code)


def advice(values: Values, name: str) -> str:
    """Return the sentence with which `up` names this command."""
    chosen = ((option, values.one(option)) for option in ("--run-dir", "--file", "--as"))
    options = [word for option, text in chosen if text and not confine.is_nested() for word in (option, text)]
    return f"for a window whose localhost is {name}'s, run `{shlex.join(['appswitch', 'app', 'browse', *options])}`"


def _browser_name(run: Run) -> str:
    """Return the name of the directory with the browser profiles of a run's copy."""
    if run.record is not None:
        return run.record.browser
    return identity.browser_name(run.name, str(run.file.parent), state.machine_id())


def _check_runner(run: Run) -> RunStatus:
    """Return a run's current status. Raises SwitchError as `_watch` does."""
    return run.status._replace(parts=_watch(run).rows)


def _watch(run: Run) -> Session:
    """Return a closed session with a run's status. Raises SwitchError unless its runner can start a dialer."""
    copy, current = run.state, run.status
    if (sock := copy.connect()) is not None:
        with closing(Session(copy, sock, lambda *_: None)) as session:
            session.send("watch")
            if not session.wait(lambda: True, _TIMEOUT):
                raise SwitchError(f"the runner of {current.name} does not answer: see {copy.runner_log}")
        if session.file == current.file and not session.is_ending:
            return session
    raise SwitchError(f"{current.name} is not running from `appswitch app up` on this host: start it with that")


def _rows(run: Run) -> list[dict[str, Any]]:
    """Return a run's current rows of `app ps`. Raises SwitchError if it has ended."""
    copy, current = run.state, _check_runner(run)
    observed = listing.observe(copy.run_dir, current)
    return listing.rows(current, observed, has_runner=True) + listing.container_rows(copy, current, observed)


def _refuse_copy_names(copies: UserCopies, args: Sequence[str]) -> None:
    """Raise UsageError if the argument is the name of a running copy."""
    names = [run.name for run in copies.live_runs()]
    for name in (name for name in names for word in args if word.strip().lower() in (name, name.partition(".")[0])):
        raise UsageError(f"{args[0].strip()} is a copy: run this in its folder, or write http://{name} for that host")


def _url(run: Run, pages: Sequence[str], args: Sequence[str]) -> str:
    """Return the URL to open, given those of the copy's pages if it depends on them. Raises UsageError."""
    try:
        url = urls.complete(args[0], pages[0] if pages else "") if args else pages[0]
    except ValueError as error:
        raise UsageError(str(error)) from None
    if urls.is_file(url) and _watch(run).sandbox_digest:
        raise UsageError(
            f"{run.name} is confined, and a page at file: could include files from outside its sandbox: serve the "
            "file inside, and give that URL"
        )
    return url


def _find_browser(homes: Sequence[str]) -> Browser:
    """Return the caller's browser. Raises SwitchError if it would not keep to the proxy, or a sandbox can write it."""
    browser = browsers.find(os.environ)
    program = Path(browser.command[0])
    store = ConfinementStore(homes)
    for place in (program.parent.resolve(), program.resolve()):
        if folder := store.confined_folder(place):
            raise SwitchError(
                f"the browser {program} is in {folder}, which a sandbox can write: set {browsers.VARIABLE} to the path "
                "of an installed one"
            )
    if policy := policies.overriding(browser):
        path, key = policy
        raise SwitchError(
            f"{path} sets {key}, so {program.name} would not keep to the copy's localhost: set {browsers.VARIABLE} to "
            "another browser, or ask your administrator"
        )
    return browser


def _connect_proxy(values: Values, directory: BrowserDir, homes: Sequence[str]) -> ProxyConnection:
    """Return a connection to the copy's proxy, once that has a working dialer. Raises SwitchError."""
    name, any_user = directory.record.name, values.flag(ANY_USER.name)
    request_dialer = partial(_request_dialer, values.one("--run-dir"), directory, planning.environment())
    connection = proxy.connect(directory, ProxyOptions(any_user, homes, request_dialer))
    if any_user and not connection.any_user:
        raise SwitchError(
            f"the proxy of {name} runs already, and admits only you: close its windows, end any `app browse "
            f"{PROXY_ONLY.name}`, and try again"
        )
    if not _has_dialer(connection.port):
        raise SwitchError(f"the window cannot connect inside {name}: `appswitch app logs` says why")
    if connection.any_user:
        warn(f"every user of this machine can reach all that {name} reaches, until its proxy ends")
    for variable in UpstreamProxies(os.environ).unusable:
        warn(f"the window ignores {variable}, because it supports only a proxy at http://")
    return connection


def _request_dialer(run_dir: str | None, directory: BrowserDir, shell: dict[str, str], sock: socket.socket) -> None:
    """Give a socket to the copy's runner, wherever that is by now. This runs in the proxy. Raises OSError."""
    with suppress(SwitchError):
        for run in UserCopies(run_dir).runs:
            if _browser_name(run) == directory.path.name and (runner := run.state.connect()):
                with runner:
                    wire.send(runner, {"op": "dialer", "digest": run.digest, "env": shell}, [sock.fileno()])
                return


def _has_dialer(port: int) -> bool:
    with suppress(OSError), socket.create_connection((settings.PROXY_ADDRESS, port), _TIMEOUT) as probe:
        probe.sendall(socks.GREETING)
        return probe.recv(len(socks.ACCEPTED)) == socks.ACCEPTED
    return False


def _serve_proxy(directory: BrowserDir, connection: ProxyConnection) -> int:
    """Say how to use the proxy from another machine, and keep it running until Ctrl-C."""
    name, port = directory.record.name, connection.port
    firefox = directory.prepare_profile(FIREFOX, "", port) / settings.FIREFOX_PREFERENCES_FILE
    options = " ".join(f'"{option}"' for option in settings.chromium_options(name, port))  # for any system's shell
    if exit_code := print_result(f"socks5h://{settings.PROXY_ADDRESS}:{port}"):
        return exit_code
    instructions = _INSTRUCTIONS.format(
        name=name, port=port, address=settings.PROXY_ADDRESS, host=socket.gethostname(), options=options, file=firefox
    )
    with suppress(OSError):
        os.write(2, instructions.encode(errors="backslashreplace"))
    try:
        connection.wait_closed()
    except KeyboardInterrupt:
        return 0
    raise SwitchError(f"the proxy was killed or has crashed (see {directory.proxy_log}): run this command again")
