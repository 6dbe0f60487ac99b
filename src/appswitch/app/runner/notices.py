"""Receives the switch's *notices* for an application's runner: sentences about a part, such as why it was refused."""

import select
from collections.abc import Callable

from appswitch.control.channel import notices
from appswitch.control.paths import RunDir
from appswitch.linux.events.event_loop import EventLoop


def watch(
    loop: EventLoop,
    run_dir: RunDir,
    copy_digest: str,
    on_notice: Callable[[int, str], None],
    on_change: Callable[[], None],
) -> None:
    """Call `on_notice` with the pid of a part's process and a sentence, and `on_change` when a part may listen anew."""
    try:
        sock = notices.listen(run_dir.path, copy_digest)
    except OSError:
        return  # the switch then writes to the part's stderr

    def receive(_: int) -> None:
        for pid, text in notices.receive(sock):
            if pid:
                on_notice(pid, text)
            else:
                on_change()

    loop.watch(sock.fileno(), select.EPOLLIN, receive)
