"""Checks a forwarder's targets against the rows of `services` and `ps`, and chooses its identity. No I/O."""

from collections.abc import Mapping, Sequence
from ipaddress import ip_address
from typing import Any

from appswitch.features.forward.job import LOCALHOST, ForwardError, Job, PortForward, RunOptions, with_tags
from appswitch.model.apps import app_tags
from appswitch.model.options import forwarder_tags
from appswitch.model.policy.groups import GROUP
from appswitch.model.serving.awaited_service import AwaitedService
from appswitch.util.text.similar import similar_names

_Row = Mapping[str, Any]


class Listings:
    """The instances of all hosts, and the programs of this one."""

    def __init__(self, instances: Sequence[_Row], programs: Sequence[_Row]) -> None:
        self._instances = instances
        self._programs = programs

    def knows(self, forward: PortForward) -> bool:
        """Return whether the target is a program."""
        return bool(_rows_of(forward.host, [*self._instances, *self._programs]))

    def check(self, forward: PortForward) -> str | None:
        """Return a warning if the target is not up. Raises ForwardError if it cannot be forwarded."""
        if not self.knows(forward):
            if "/" in forward.host:
                advice = self._advice(forward.host) or "see `appswitch app ps --all`"
                raise ForwardError(f"no part {forward.host} is running: {advice}")
            return None
        if {row["protocol"] for row in self._at_port(forward)} == {"udp"}:
            raise ForwardError(
                f"{forward.target} is a UDP port, and `forward` carries only TCP: start its client with `appswitch run`"
            )
        service = AwaitedService(forward.target, forward.host, forward.port)
        if service.is_up(self._instances):
            return None
        return f"{forward.target} is not up: {service.reason(self._instances, self._programs)}"

    def check_near_end(self, forward: PortForward, pid: int) -> None:
        """Raise ForwardError if the target is the near end of this tunnel, because ssh has led to the same switch."""
        for row in _rows_of(forward.host, self._programs):
            is_near_end = row["pid"] == pid and forwarder_tags.PRIVATE in app_tags.pairs(row["tags"])
            if is_near_end and forward.local_port == forward.port:
                raise ForwardError(f"{forward.target} is this forwarder itself: give --via another machine")

    def complete(self, job: Job, options: RunOptions, uid: int) -> tuple[Job, RunOptions]:
        """Add the hosts to connect to, and an application's identity if one is needed. Raises ForwardError.

        A part that listens only on localhost is reached from inside its application, as by a command of `app run`.
        `uid` is the forwarder's user. Root joins another user's application only as a guest.
        """
        advice = {each.host: self._advice(each.host) for each in job.forwards if not self.knows(each)}
        hosts = {each.target: each.host.partition("/")[0] for each in job.forwards if "/" in each.host}
        private = dict(job.parts)
        for forward in job.forwards:
            if row := self._private_part(forward, may_assume="name" not in options):
                private[forward.target] = {key: row.get(key) for key in ("name", "vip", "tags", "bound", "uid")}
        for target, row in private.items():
            hosts[target] = LOCALHOST if row["bound"] in (None, "127.0.0.1", "::1") else row["bound"]
        job = job._replace(advice=advice, hosts=hosts, parts=private)
        if not private:
            return job, options
        target, part = next(iter(private.items()))
        problem = f"{target} is on the localhost of {part['name']}, and a forwarder has only one localhost"
        if "name" in options:
            raise ForwardError(f"{problem}: leave --name out, or have the part listen on 0.0.0.0")
        if len({row["name"] for row in private.values()}) > 1 or any(each.is_to_loopback for each in job.forwards):
            raise ForwardError(f"{problem}: give it an `appswitch forward` of its own")
        tags = {tag for row in private.values() for tag in app_tags.pairs(row["tags"]) if tag[0] == GROUP}
        if uid == 0 and part.get("uid"):
            tags.add((forwarder_tags.GUEST_OF, str(part["uid"])))
        else:  # the digest differs between hosts, and only this host's copy checks it
            copy = next((row for row in self._programs if row["name"] == part["name"] and row["part"]), part)
            tags |= {(app_tags.FILE, digest) for digest in app_tags.file_digests(app_tags.pairs(copy["tags"]))}
        tags.add((app_tags.PART, f"{part['name']}/{app_tags.COMMAND_PART}"))
        return job, with_tags(options | {"name": [part["name"]], "ip": [part["vip"]]}, *sorted(tags))

    def _private_part(self, forward: PortForward, *, may_assume: bool) -> _Row | None:
        """Return a row of the target if that is a part which listens only on localhost.

        With `may_assume`, a part that does not listen yet counts too.
        """
        rows = [row for row in self._at_port(forward) if row["protocol"] == "tcp"]
        if any(not ip_address(row["bound"]).is_loopback for row in rows):
            return None
        if not rows and may_assume:
            rows = _rows_of(forward.host, self._programs)
        return next((row for row in rows if row["part"]), None)

    def _at_port(self, forward: PortForward) -> list[_Row]:
        return [row for row in _rows_of(forward.host, self._instances) if row["port"] == forward.port]

    def _advice(self, host: str) -> str:
        labels = sorted({app_tags.row_label(row) for row in (*self._instances, *self._programs) if row["name"]})
        similar = [label for label in labels if label.endswith(f"/{host}")] or similar_names(host, labels)
        return f"did you mean {similar[0]!r}?" if similar else ""


def _rows_of(host: str, rows: Sequence[_Row]) -> list[_Row]:
    return [row for row in rows if host in (row["name"], row["vip"], app_tags.row_label(row))]
