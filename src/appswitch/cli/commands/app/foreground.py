"""Waits for the parts that `appswitch app up` or `restart` has started, and shows their output and URLs."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import closing
from urllib.parse import urlsplit

from appswitch.app import status
from appswitch.app.copy import hosts, stopping
from appswitch.app.copy.apply import INTERRUPTS, REPEAT_DELAY, StartRequest, handling_signals, runner_died_error
from appswitch.app.keyboard import Keyboard
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.cli.commands.app import plain_urls, stop
from appswitch.cli.main import print_status, print_stderr, warn
from appswitch.model.apps.url_names import localhost_url

#: Seconds. The list of URLs follows a pause in the output, so that it comes after the servers' own greetings.
_PAUSE, _MAX_PAUSE_WAIT = 0.5, 3.0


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
        session = request.open(lambda _, lines: request.errors.lines(lines), outlives_foreground=outlive_foreground)
    if hangups:
        signal.raise_signal(signal.SIGHUP)
    with closing(session):
        if signum := request.wait_until_settled():
            request.release()
            return 128 + signum
        if outlive_foreground or not request.has_joined:
            session.send("keep")  # the runner continues after this command has exited
        session.send("watch")  # requests the current states
        session.wait(lambda: not session.is_ending)
        has_problems = request.report_problems()
        if on_started and not has_problems:
            on_started()
        for url in status.urls(session.rows):
            print_status(url)
        plain = plain_urls.find(request, status.urls(session.rows))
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


def start_attached(
    request: StartRequest, on_started: Callable[[], None] | None, advice: str, *, all_parts: bool
) -> int:
    """Start the parts and print their output until they exit. Ctrl-C stops them, and a second one kills them.

    `on_started` is called if all have become ready. `advice` follows the URLs.
    """
    printer, plan = Printer(request.names, 1), request.plan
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
            request.errors.write("\nappswitch: stopping; press Ctrl-C again to kill\n")

    def on_typed(line: bytes) -> None:
        session.send("input", text=line.decode("latin-1"))

    def has_stopped() -> bool:
        """Return whether our parts have stopped after Ctrl-C, while the runner continues with other parts."""
        return bool(interrupt_times) and stopping.has_stopped(session, keys)

    def is_starting() -> bool:
        return bool(status.unsettled(session.rows, own_keys) or own_keys.intersection(session.deploy.keys))

    def new_urls() -> dict[str, str]:
        """Return the URLs of the ready parts, if the start is over and one of them has not been listed yet."""
        if interrupt_times or session.is_closed or session.is_ending or is_starting():
            return {}
        urls = status.urls(row for row in session.rows if row.key in own_keys)
        return urls if urls.keys() - listed.keys() else {}

    with (
        closing(request.open(on_lines, follow=keys, is_attached=True)) as session,
        closing(Keyboard(on_typed)) as session.keyboard,
        handling_signals(on_interrupt, INTERRUPTS),
    ):
        on_lines("", [])  # prints the URLs, even if no part has written anything yet
        if on_started:
            session.wait(lambda: bool(interrupt_times) or not is_starting())
            if not interrupt_times and all(row.is_ok for row in session.rows if row.key in own_keys):
                on_started()
        while not session.wait(has_stopped, 0):  # until the runner has answered Ctrl-C, or has exited
            session.wait(lambda: has_stopped() or bool(new_urls()))
            deadline = time.monotonic() + _MAX_PAUSE_WAIT
            while new_urls() and (delay := min(printed_at + _PAUSE, deadline) - time.monotonic()) > 0:
                session.wait(has_stopped, delay)
            if ready_urls := new_urls():
                listed |= ready_urls
                is_ok = all(row.is_ok for row in session.rows if row.key in own_keys)
                plain = plain_urls.find(request, ready_urls)
                if plain.warning and not has_warned:
                    has_warned = True
                    warn(plain.warning)
                printer.print_urls(f"{plan.name} is {'up' if is_ok else 'partly up'}:", ready_urls | plain.urls)
                print_stderr(advice)
    if session.warning:
        warn(session.warning)
    if session.is_closed and not session.has_ended:  # the runner was killed
        stopping.stop_without_runner(request.state, None, timeout=None)
        raise runner_died_error(request.state)
    if signal.SIGINT in signums and not session.survivors:  # a host that shuts down sends SIGTERM, and keeps them
        hosts.release_singletons(request.state.run_dir, plan.digest, [plan.parts[key].label for key in own_keys])
    request.errors.print_failures(session.rows)
    failed = any(row.has_failed or row.state == status.BLOCKED for row in session.rows)
    return max(int(failed), stop.report_survivors(session.survivors))
