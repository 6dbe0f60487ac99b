"""Turns a part with `outside` into an ordinary part that runs a forwarder. This module does no I/O."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from dotenv.variables import Variable, parse_variables

from appswitch.app.file.document import AUTO, OUTSIDE, AppEntry, FileError
from appswitch.features.forward import job as jobs
from appswitch.features.forward.job import Job
from appswitch.model.identity import Refusal


def as_program(path: str, entry: AppEntry, variables: Mapping[str, str], own_names: Collection[str]) -> AppEntry:
    """Return the entry with its command and options. `own_names` lead to its own localhost. Raises FileError."""
    line = entry.line_of(OUTSIDE)
    try:
        forwards = jobs.parse_all([_expand(text, variables) for text in entry.outside])
        job, options = jobs.as_server(Job(forwards), entry.options)
    except ValueError as error:
        raise FileError(path, line, f"{OUTSIDE} {error}") from None
    except Refusal as refusal:
        raise FileError(path, line, str(refusal).removeprefix("--")) from None
    own_ports = [forward.local_port for forward in forwards]
    for forward in forwards:
        if "/" in forward.host:
            raise FileError(path, line, f'{forward.host} is a part: use its application with app = {{ name = "NAME" }}')
        if forward.host in own_names and forward.port in own_ports:
            raise FileError(path, line, f"{forward.target} is this part itself: give the server's full name or address")
    ready = own_ports[0] if entry.ready == AUTO else entry.ready
    return replace(entry, command=job.command(), options=options, ready=ready)


def _expand(text: str, variables: Mapping[str, str]) -> str:
    """Expand `${NAME}` and `${NAME:-default}`. Raises ValueError for a variable that is not set."""
    atoms = list(parse_variables(text))
    for atom in atoms:
        if isinstance(atom, Variable) and atom.name not in variables and atom.default is None:
            raise ValueError(f"uses ${{{atom.name[:80]}}}, which is not set: set it in .env, or in the table env")
    return "".join(atom.resolve(variables) for atom in atoms)
