"""Tells the supervisor that a copy's page uses plain `localhost`, and shows the notice that the supervisor returns.

Any worker may accept such a request, so only the supervisor can see to it that a copy gets the notice once.
"""

from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.model.apps.focus import RankedCopy
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker

#: Seconds between a worker's reports of one copy. They end when the table says that the copy has had its notice.
_INTERVAL = 1.0


class PageReports:
    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._supervisor = supervisor
        #: The user, file and runner of each copy that was reported within the last `_INTERVAL`.
        self._recent: set[tuple[int, str, str]] = set()

    def report(self, copy: RankedCopy, page_port: int, host_port: int) -> None:
        run = (*copy.key, copy.runner)
        if not copy.has_page_notice and run not in self._recent:
            self._recent.add(run)
            self._worker.events.call_later(_INTERVAL, lambda: self._recent.discard(run))
            self._supervisor.send(messages.PageUsesLocalhost(copy.uid, copy.file, page_port, host_port))

    def on_message(self, message: Message) -> None:
        if isinstance(message, messages.Notice) and (program := self._worker.programs.get(message.number)):
            self._worker.notices.send(program, message.text)
