"""The types of the answers that differ from the documents of the API. All other queries return those documents.

A query sends a command as a list of arguments, and a user as a number. `control.listings` turns them into the
`command` and `user` of a document. Some answers also have keys that the API does not declare.
"""

from typing import Any, TypedDict

from appswitch.switch.api import documents


class StatusRow(documents.Status):
    trust_problems: list[str]


class MemberRow(documents.Member):
    tunnel: dict[str, Any] | None


class ResolutionRow(documents.Resolution):
    reserved_for: str | None
    expires_in: int | None
    unreachable_hosts: list[str]


class ProgramRow(documents.ProgramBase):
    command: list[str]


class TracedProcessRow(TypedDict):
    """A process that one of the switch's tracers traces."""

    pid: int
    name: str
    reason: str


class InspectedProgramRow(ProgramRow):
    """A program in an inspection. `path` is the one that a container takes, and None for any other program."""

    interrupted_call: str | None
    traced: list[TracedProcessRow]
    tracing_paused: bool
    io_uring_denied: bool
    path: str | None
    path_reason: str | None


class InspectionRow(documents.InspectionBase):
    programs: list[InspectedProgramRow]


class PortOwnerRow(documents.PortOwnerBase):
    command: list[str]
