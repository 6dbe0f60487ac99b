"""The values of `--trap-epoll` in each place, and the commands that get it by themselves."""

import pytest

from appswitch.model.options import run_arguments
from appswitch.model.options.epoll_trap import is_tested
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.switch.program_request import check_request
from appswitch.util.text.argument_parser import OptionParser


def test_only_tested_commands_get_it() -> None:
    assert is_tested(["/usr/sbin/nginx", "-g", "daemon off;"])
    for argv in ([], ["redis-benchmark"], ["sh", "nginx"], ["/opt/nginx/exporter"]):
        assert not is_tested(argv)


@pytest.mark.parametrize(
    ("words", "expected"), [([], "auto"), (["--trap-epoll"], "always"), (["--trap-epoll=never"], "never")]
)
def test_the_flag_reaches_the_options(words: list[str], expected: str) -> None:
    values = OptionParser(run_arguments.OPTIONS).parse([*words, "--", "nginx"])
    assert values is not None
    request = run_arguments.spec_of(values).request()
    assert check_request(request).options.trap_epoll == expected


@pytest.mark.parametrize(("given", "expected"), [("true", "always"), ("false", "never"), (None, "never")])
def test_labels_and_the_request_of_an_older_command(given: str | None, expected: str) -> None:
    assert check_request(ProgramSpec({ProgramSpec.trap_epoll: given}).request()).options.trap_epoll == expected
