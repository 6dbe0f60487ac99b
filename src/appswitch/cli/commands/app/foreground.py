"""Waits for the parts that `appswitch app up` or `restart` has started, and shows their output and URLs.

Plain `localhost` leads to the *focused* one of an application's copies. So the command also says which plain URLs lead
to this copy, and warns of variables whose plain URLs lead to another.
"""

import os
import re
import signal
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing
from typing import NamedTuple
from urllib.parse import urlsplit

from appswitch.app import keyboard, logs, status
from appswitch.app.copy import hosts, planning, stopping
from appswitch.app.copy.apply import INTERRUPTS, REPEAT_DELAY, StartRequest, handling_signals, runner_died_error
from appswitch.app.file.document import format_names
from appswitch.app.keyboard import Keyboard
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.parts import readiness
from appswitch.app.plan import URL_VARIABLE
from appswitch.app.session import Session
from appswitch.app.user_terminal import WITHOUT_TERMINAL, MessagePrinter, UserTerminal
from appswitch.cli.commands.app import stop
from appswitch.cli.main import print_status, print_stderr, warn
from appswitch.control.errors import SwitchError
from appswitch.model.apps.url_names import localhost_url, with_host
from appswitch.util.text import diagnostics

#: Seconds. The list of URLs follows a pause in the output, so that it comes after the servers' own greetings.
_PAUSE, _MAX_PAUSE_WAIT = 0.5, 3.0
_ENDED_STATES = (status.EXITED, status.FAILED, status.STOPPED)

_PLAIN_URL = re.compile(r"\bhttps?://(?:localhost|127\.0\.0\.1|\[::1\]):([0-9]{1,5})\b", re.IGNORECASE)


def start_detached(
    request: StartRequest,
    on_started: Callable[[], None] | None = None,
    *,
    advice: str = "",
    outlive_foreground: bool = True,
) -> int:
    """Start the parts, wait until they are ready, print their URLs, and leave them running.

    `on_started` is called if all have become ready. `advice` follows the URLs.

    Without `outlive_foreground`, an application that runs in another command's foreground still stops with it.
    """
    hangups: list[int] = []
    # Once the runner has the request, it needs this command no more. Before that, a replaced copy may be down.
    with handling_signals(lambda signum, _: hangups.append(signum), [signal.SIGHUP]):
        session = request.open(
            lambda _, lines: request.errors.lines(lines),
            follow=None if request.plan.command else (),
            outlives_foreground=outlive_foreground,
        )
    if hangups:
        signal.raise_signal(signal.SIGHUP)
    with closing(session):
        if request.plan.command:
            _explain_prompts(session, is_seen=lambda: False)
        if signum := request.wait_until_settled():
            request.release()
            return 128 + signum
        if outlive_foreground or not request.has_joined:
            session.send("keep")  # the runner continues after this command has exited
        session.send("watch", follow=())  # requests the current states
        session.wait(lambda: not session.is_ending)
        has_problems = request.report_problems()
        if on_started and not has_problems:
            on_started()
        for url in status.urls(session.rows):
            print_status(url)
        plain = _find_plain_urls(request, status.urls(session.rows))
        if plain.urls:  # not as URLs, because scripts expect those to always lead to this copy
            places = ", ".join(urlsplit(url).netloc for url in plain.urls)
            print_stderr(f"{request.plan.name} has the focus, so it is also at {places}")
        if advice and status.urls(session.rows):
            print_stderr(advice)
        if plain.warning:
            warn(plain.warning)
        if has_problems and not session.is_closed:
            return print_stderr(f"{request.plan.name} stays up: see `appswitch app ps`, `logs` and `down`", 1)
    return int(has_problems)


def _explain_prompts(session: Session, *, is_seen: Callable[[], bool]) -> None:
    """Say how to answer each question of a start command from now on, unless the user can answer it here."""
    explained: set[str] = set()

    def on_status() -> None:
        prompts = {prompt.text.strip() for prompt in session.prompts}
        for text in () if is_seen() else prompts - explained:
            way = "run `appswitch app attach` in another terminal"
            if not keyboard.has_terminal(0):
                way = "run `echo ANSWER | appswitch app attach`"
            print_stderr(f'the command waits at "{text}": to answer, {way}')
        explained.clear()
        explained.update(prompts)

    session.on_status = on_status
    on_status()


def start_attached(
    request: StartRequest, on_started: Callable[[], None] | None, advice: str, *, all_parts: bool
) -> int:
    """Start the parts and print their output until they exit. Ctrl-C stops them, and a second one kills them.

    `on_started` is called if all have become ready. `advice` follows the URLs. A start command that has a terminal
    gets Ctrl-C as a key, and its runner does the stopping.
    """
    printer, plan = MessagePrinter(request.names), request.plan
    urls = (localhost_url(plan.parts[key].host, port) for key in request.keys for port in plan.parts[key].opens)
    pending_urls = "".join(f"{url}\n" for url in dict.fromkeys(urls))
    interrupt_times: list[float] = []
    signums: set[int] = set()
    listed: dict[str, str] = {}
    printed_at, own_keys, has_warned = 0.0, set(request.keys), False
    keys = None if all_parts else request.keys

    def on_lines(_: str, lines: list[LogLine]) -> None:
        nonlocal pending_urls, printed_at
        printer.write(pending_urls)
        printer.lines(lines)
        pending_urls, printed_at = "", time.monotonic()

    def on_interrupt(signum: int, _: object) -> None:
        signums.add(signum)
        interrupt_times.append(time.monotonic())
        timeout = 0 if interrupt_times[-1] - interrupt_times[0] > REPEAT_DELAY else None
        session.send_down(keys, timeout)
        session.send("release")
        if len(interrupt_times) == 1 and os.isatty(2):
            errors().write("\nappswitch: stopping; press Ctrl-C again to kill\n")

    def errors() -> Printer:
        return printer if printer.terminal else request.errors

    def open_keyboard() -> Keyboard:
        if plan.command and keyboard.has_terminal(0) and keyboard.has_terminal(1):
            if not session.has_terminal and not session.deploy.keys:
                print_stderr(WITHOUT_TERMINAL)
            printer.terminal = UserTerminal.open(session, can_detach=False)
        return printer.terminal or Keyboard(session.send_line)

    def is_over() -> bool:
        """Return whether a start command has ended, while the runner continues for another command."""
        has_ended = all(row.state in _ENDED_STATES and not row.pid for row in session.rows if row.key in own_keys)
        return bool(plan.command) and has_ended and not session.is_ending and not session.deploy.keys

    def has_stopped() -> bool:
        """Return whether our parts have stopped after Ctrl-C, while the runner continues with other parts."""
        return (bool(interrupt_times) and stopping.has_stopped(session, keys)) or is_over()

    def is_starting() -> bool:
        return bool(status.unsettled(session.rows, own_keys) or own_keys.intersection(session.deploy.keys))

    def new_urls() -> dict[str, str]:
        """Return the URLs of the ready parts, if the start is over and one of them has not been listed yet."""
        if interrupt_times or session.is_closed or session.is_ending or is_starting():
            return {}
        if printer.terminal and printer.terminal.is_full_screen:  # they would appear only when they are dead
            return {}
        urls = status.urls(row for row in session.rows if row.key in own_keys)
        return urls if urls.keys() - listed.keys() else {}

    with (
        closing(request.open(on_lines, follow=keys, is_attached=True)) as session,
        handling_signals(on_interrupt, INTERRUPTS),
        closing(open_keyboard()) as session.keyboard,
    ):
        if plan.command:
            _explain_prompts(session, is_seen=keyboard.is_foreground)
        on_lines("", [])  # prints the URLs, even if no part has written anything yet
        if on_started:
            session.wait(lambda: bool(interrupt_times) or not is_starting())
            if not interrupt_times and all(row.is_ok for row in session.rows if row.key in own_keys):
                if all(row.state == status.EXITED for row in session.rows):  # it has something to say about that
                    session.keyboard.close()
                on_started()
        while not session.wait(has_stopped, 0):  # until the runner has answered Ctrl-C, or has exited
            session.wait(lambda: has_stopped() or bool(new_urls()))
            deadline = time.monotonic() + _MAX_PAUSE_WAIT
            while new_urls() and (delay := min(printed_at + _PAUSE, deadline) - time.monotonic()) > 0:
                session.wait(has_stopped, delay)
            if ready_urls := new_urls():
                listed |= ready_urls
                is_ok = all(row.is_ok for row in session.rows if row.key in own_keys)
                plain = _find_plain_urls(request, ready_urls)
                if plain.warning and not has_warned:
                    has_warned = True
                    errors().write(diagnostics.line(diagnostics.warning(plain.warning)).decode())
                printer.print_urls(f"{plan.name} is {'up' if is_ok else 'partly up'}:", ready_urls | plain.urls)
                errors().write(diagnostics.line(advice).decode())
        if is_over():
            session.send("release")
            session.wait(lambda: not session.is_ending)
    if session.warning:
        warn(session.warning)
    if session.is_closed and not session.has_ended:  # the runner was killed
        stopping.stop_without_runner(request.state, None, timeout=None)
        raise runner_died_error(request.state)
    if signal.SIGINT in signums and not session.survivors:  # a host that shuts down sends SIGTERM, and keeps them
        hosts.release_singletons(request.state.run_dir, plan.digest, [plan.parts[key].label for key in own_keys])
    if printer.terminal and printer.terminal.has_shown_output:
        for row in session.rows:
            if row.has_failed:
                request.errors.print_hints(row)
    else:
        request.errors.print_failures(session.rows)
    failed = any(row.has_failed or row.state == status.BLOCKED for row in session.rows)
    return max(session.exit_code or int(failed), stop.report_survivors(session.survivors))


class _PlainUrls(NamedTuple):
    urls: dict[str, str]  # those that lead to the copy, with the names of their parts
    warning: str | None  # about variables with those that do not


def _find_plain_urls(request: StartRequest, urls: Mapping[str, str]) -> _PlainUrls:
    """Ask the switch which ports of the copy's `urls` have the focus. `urls` maps URLs to the names of parts."""
    plan = request.plan
    try:
        programs = readiness.observe(request.state.run_dir, plan.digest).own_programs(plan.digest) if urls else []
    except SwitchError:
        programs = []
    if not programs:
        return _PlainUrls({}, None)
    focused = {port for program in programs for port in program.localhost}
    ports = {url: urlsplit(url).port or 80 for url in urls}
    plain: dict[str, str] = {}
    for url, name in urls.items():
        if ports[url] in focused:
            plain.setdefault(with_host(url, "localhost"), name)
    shell = planning.environment()
    variables = (item for key in request.keys for item in (shell | plan.parts[key].env).items())
    return _PlainUrls(plain, _plain_url_warning(variables, set(ports.values()) - focused))


def _plain_url_warning(variables: Iterable[tuple[str, str]], unfocused: Collection[int]) -> str | None:
    """Return a warning if variables have URLs of plain localhost at the `unfocused` ports. It quotes no value."""
    found = [(name, port) for name, value in variables for port in _PLAIN_URL.findall(value) if int(port) in unfocused]
    if not found:
        return None
    places, names = format_names(f"localhost:{port}" for _, port in found), format_names(name for name, _ in found)
    return (
        f"{places} in {logs.clean(names)} leads a browser to another copy, which has the focus: run "
        f"`appswitch app browse` or `appswitch app focus`, or write ${{{URL_VARIABLE}}} instead"
    )
