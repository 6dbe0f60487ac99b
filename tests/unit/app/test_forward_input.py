"""What users write for `appswitch forward`, and for the key `outside` of app.toml."""

import pytest

from appswitch.app.file import loader
from appswitch.app.file.document import FileError
from appswitch.app.sandbox import permissions
from appswitch.features.forward import job, ssh
from appswitch.features.forward.job import ForwardError
from appswitch.model.options import health


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("db:5432", "5432:db:5432"),
        (" 15432:DB.Corp.Example.:5432/TCP\r\n", "15432:db.corp.example:5432"),
        ("0:shop/db:5432", "0:shop/db:5432"),
        ("[2001:DB8:0::1]:80", "80:[2001:db8::1]:80"),
        ("1:0.0.0.0:80", "1:localhost:80"),
    ],
)
def test_a_forward_is_normalized(text, expected):
    assert str(job.parse(text)) == str(job.parse(expected)) == expected


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("", "takes from 1"),
        ("db", "such as db:5432"),
        ("db:0", "ports from 1"),
        ("70000:db:1", "ports from 1"),
        ("8080:80", "neither a name nor an address"),
        ("$(db):80", "neither a name nor an address"),
        ("dns:53/udp", "only TCP"),
        ("a:80 b:80", "port 80 twice"),
        ("postgres://me:secret@db:5432", "not a URL: give only its host and port$"),
    ],
)
def test_an_invalid_forward_is_explained(words, message):
    with pytest.raises(ValueError, match=message):
        job.parse_all(words.split())


@pytest.mark.parametrize("text", ["127.0.0.1:15432:db:5432", " LocalHost:15432:db:5432/tcp", "15432:db:5432"])
def test_the_form_of_ssh_is_accepted_for_localhost(text):
    assert str(job.parse(job.without_loopback(text))) == "15432:db:5432"


@pytest.mark.security
@pytest.mark.parametrize("address", ["0.0.0.0", "*", "", "[::]", "192.0.2.1", "127.0.0.2", "laptop"])
@pytest.mark.parametrize("host", ["db", "[::1]"])
def test_no_other_listening_address_is_accepted(address, host):
    with pytest.raises(ValueError, match=r"cannot listen at .*--name.*--expose"):
        job.parse(job.without_loopback(f"{address}:15432:{host}:5432"))


@pytest.mark.security
@pytest.mark.parametrize("destination", ["", "-v", "me@-v", "ssh://-v", "a b", "a;b", "$(a)", "a\n", "%h"])
def test_a_destination_is_never_an_option_or_code(destination):
    with pytest.raises(ForwardError, match="--via takes"):
        ssh.start(destination, pytest.fail)


@pytest.mark.security
def test_a_health_report_stays_text():
    assert health.decode_report(b"\x1b[2J\xff\nnext\n") == "\\x1b[2J\ufffd\\nnext"


def plan_of(folder, lines):
    (folder / "app.toml").write_text(f"[db]\n{lines}\n")
    (folder / ".env").write_text("FROM_FILE=corp.example\n")
    return loader.load(folder / "app.toml", "shop", {"FROM_SHELL": "6432"})


def test_variables_expand_in_outside(tmp_path):
    part = plan_of(tmp_path, 'outside = "${LOCAL:-5432}:${APPSWITCH_APP}.${FROM_FILE}:${FROM_SHELL}"').parts["db"]
    assert job.shown_command(part.command) == ["appswitch", "forward", "5432:shop.corp.example:6432"]
    assert part.ports == [5432]


@pytest.mark.security
def test_a_sandbox_needs_permission_for_the_machines_localhost(tmp_path):
    assert ("host-port", "5432") in permissions.of_plan(plan_of(tmp_path, 'outside = "localhost:5432"'))


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('outside = "${MISSING}:1"', "2: outside uses .{MISSING}, which is not set"),
        ('outside = "db:5432"', "this part itself"),
        ("outside = 5432", 'takes "HOST:PORT"'),
        ('outside = "0:a:1"', "fixed port"),
        ('outside = "a:1"\nrun = "b"', "exactly one of"),
        ('outside = "a:1"\nvia = "staging"', "3: a file cannot use your ssh login"),
    ],
)
def test_an_invalid_outside_part_is_explained(tmp_path, lines, message):
    with pytest.raises(FileError, match=message):
        plan_of(tmp_path, lines)
