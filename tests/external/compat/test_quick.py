"""Some cases of `make check WHAT=compat`, with less effort: a case a lane, so that each transport has several."""

from pathlib import Path

import pytest

from external.compat.play import play
from external.compat.program import Case, all_programs
from external.compat.scene import Effort
from support import modes
from support.needs import need

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

LESS = Effort(one_after_the_other=10, at_once=5)
IN_CI = ("nginx", "memcached")
CHOSEN = [
    ("nginx", "reload under load, curl", "one host, unix", ["nginx", "curl"]),
    ("HAProxy", "HTTP mode with health checks, curl", "one host", ["haproxy", "nginx", "curl"]),
    ("OpenSSH", "sshd, scp", "one host", ["sshd", "ssh"]),
    ("vsftpd", "passive (EPSV and PASV), curl", "two hosts", ["vsftpd", "curl"]),
    ("memcached", "no request is trapped", "one host", ["memcached"]),
    ("memcached", "no request is trapped", "one host, unix", ["memcached"]),
    ("memcached", "no request is trapped", "two hosts", ["memcached"]),
]


@pytest.mark.parametrize(
    ("program", "case", "lane", "commands"),
    [pytest.param(*row, id=" ".join(row[:3]), marks=[] if row[0] in IN_CI else pytest.mark.extended) for row in CHOSEN],
)
def test_a_program_works_as_natively(program: str, case: str, lane: str, commands: list[str], tmp_path: Path) -> None:
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    for command in commands:
        need(command)
    log = tmp_path / "log"
    result = play(_find(program, case), lane, tmp_path, LESS, log)
    assert not result.reason, f"{result.reason}\n{log.read_text()}"
    wanted = {"one host": "tcp", "one host, unix": "unix", "two hosts": "remote"}[lane]
    assert wanted in result.transports or not result.transports


def _find(program: str, case: str) -> Case:
    [found] = [one for each in all_programs() for one in each.cases if (each.name, one.name) == (program, case)]
    return found
