"""Settings mean the same in a file, in the environment and as flags, however they are written; what is odd is told."""

import base64
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.cli.commands import config
from appswitch.cli.parsing import options
from appswitch.cli.parsing.options import UsageError
from appswitch.cli.settings import sources
from appswitch.cluster.token import Token, encode
from appswitch.control.errors import SwitchError
from appswitch.switch.settings.spec import SETTINGS
from support import modes
from support.switch import Switch

KEY = base64.b64encode(bytes(32)).decode()
TOKEN = encode(Token("c", bytes(32), (("10.0.0.1", 7942),)))

#: A setting, ways to write it, and what each comes to.
WRITTEN = [
    ("workers", ["2", " 2 ", "02"], ["2"]),
    ("per-user", ["1000000"], ["1000000"]),
    ("gossip-port", ["65535"], ["65535"]),
    ("socket-mode", ["660", "0660", "0o660", "\t0660\n"], ["0660"]),
    ("socket-group", ["0"], ["0"]),
    ("log-level", ["DEBUG", "debug", "Debug "], ["debug"]),
    ("timings", ["WAN"], ["wan"]),
    ("range", ["10.0.0.0/8", "10.0.0.0/255.0.0.0"], ["10.0.0.0/8"]),
    ("port-range", ["40000-41000", "40000 - 41000", "40000\u201341000"], ["40000-41000"]),
    ("resolver", ["192.0.2.1,[2001:db8::1]:53", "192.0.2.1, [2001:db8::1]:53,"], ["192.0.2.1", "[2001:db8::1]:53"]),
    ("share", ["DB-*,web"], ["db-*", "web"]),
    ("serf", ["Plain"], ["plain"]),
    ("serf", [KEY, f" {KEY}"], [KEY]),
    ("serf-join", ["10.0.0.5,10.0.0.6:1"], ["10.0.0.5", "10.0.0.6:1"]),
    ("join", [f"{TOKEN}\n"], [TOKEN]),
    ("advertise", ["2001:db8::1"], ["2001:db8::1"]),
]
WRONG = [
    ("workers", ["0", "65", "two", "0x2", "-1", "\u0662"]),
    ("per-user", ["0", "1000001"]),
    ("gossip-port", ["0", "65536"]),
    ("serf-port", ["http"]),
    # 432 and 438 are what 0o660 and 0o666 become where somebody takes them for decimal numbers.
    ("socket-mode", ["432", "438", "0", "rw", "1660"]),
    ("socket-group", ["no such group"]),
    ("log-level", ["chatty"]),
    ("range", ["100.64.0.0", "fd00::/8", "10.0.0.0/30"]),
    ("port-range", ["5", "6-5", "0-5", "1-2-3"]),
    ("resolver", ["dns.example", "9", "192.0.2.1:0", "192.0.2.1:99999"]),
    ("share", ["a b", "b\u00fcro"]),
    ("advertise", ["here", "0.0.0.0"]),
    ("node-name", ["-x"]),
    ("node-interface", ["eth0 eth1"]),
    ("serf", ["c2VjcmV0"]),
    ("serf-join", ["somewhere"]),
    ("join", ["as1-abc"]),
]
EACH_WRITTEN = [(name, text, usual) for name, texts, usual in WRITTEN for text in texts]
EACH_WRONG = [(name, text) for name, texts in WRONG for text in texts]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "appswitch.toml"
    path.touch(0o600)
    return path


def collect(
    file: Path, flags: dict[str, list[str]] | None = None, environ: dict[str, str] | None = None
) -> sources.Config:
    words = [f"--{name}={text}" for name, texts in (flags or {}).items() for text in texts]
    values = options.read(config.COMMAND, [f"--config={file}", *words, "show"])
    assert values is not None
    return sources.collect(values, environ or {}, 1000)


def variable(name: str) -> str:
    return f"APPSWITCH_{name.upper().replace('-', '_')}"


def quoted(text: str) -> str:
    return '"' + text.replace("\n", "\\n").replace("\t", "\\t") + '"'


@pytest.mark.parametrize(("name", "text", "usual"), EACH_WRITTEN)
def test_a_setting_means_the_same_in_every_source(file: Path, name: str, text: str, usual: list[str]) -> None:
    assert collect(file, {name: [text]}).texts(SETTINGS[name]) == tuple(usual)
    assert collect(file, environ={variable(name): text}).texts(SETTINGS[name]) == tuple(usual)
    file.write_text(f"{name} = {quoted(text)}")
    found = collect(file)
    assert found.texts(SETTINGS[name]) == tuple(usual)
    assert found.sources[SETTINGS[name]].description == f"file {file}"


@pytest.mark.parametrize(("name", "text"), EACH_WRONG)
def test_an_invalid_value_is_refused_with_its_source(file: Path, name: str, text: str) -> None:
    said = []
    with pytest.raises((UsageError, SwitchError)) as error:
        collect(file, {name: [text]})
    said.append((f"--{name}", str(error.value)))
    with pytest.raises(SwitchError) as error:
        collect(file, environ={variable(name): text})
    said.append((variable(name), str(error.value)))
    file.write_text(f"{name} = {quoted(text)}")
    with pytest.raises(SwitchError) as error:
        collect(file)
    said.append((f"{file}: {name}", str(error.value)))
    for place, sentence in said:
        assert sentence.startswith(place)
        assert name not in ("serf", "join") or text not in sentence, "that may be a secret, or nearly"


@pytest.mark.parametrize(
    ("written", "mode"),
    [("0o660", "0660"), ("660", "0660"), ("0x1b0", "0660"), ("0b110_110_000", "0660"), ("0o0600", "0600"), ("432", "")],
)
def test_a_mode_is_octal_in_a_file(file: Path, written: str, mode: str) -> None:
    """TOML's parser gives 432 for 0o660 and for 432."""
    file.write_text(f"workers = 1\n  'socket-mode'  = {written} # who may start programs")
    if mode:
        assert collect(file).socket_mode == int(mode, 8)
    else:
        with pytest.raises(SwitchError, match="takes an octal mode"):
            collect(file)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_file_may_have_a_byte_order_mark_and_any_line_ending(file: Path, encoding: str, end: str) -> None:
    file.write_bytes(end.join(["# B\u00fcro", 'log-level = "debug"', "gossip-port = 0x1_000", ""]).encode(encoding))
    found = collect(file)
    assert (found.log_level, found.cluster.gossip_port) == ("debug", 4096)


def test_an_empty_variable_overrides_the_file_with_the_default(file: Path) -> None:
    file.write_text('log-level = "debug"\nshare = ["a"]')
    found = collect(file, environ={"APPSWITCH_LOG_LEVEL": "", "APPSWITCH_SHARE": " "})
    assert (found.log_level, found.shared) == ("info", ())
    assert found.sources[SETTINGS["log-level"]].description == "default"


@pytest.mark.parametrize(
    ("text", "mode", "told"),
    [
        (f'join = "{TOKEN}"', 0o644, "join"),
        (f'serf = "{KEY}"', 0o640, "serf"),
        (f'join = "{TOKEN}"', 0o600, ""),
        ('serf = "plain"\nworkers = 2', 0o644, ""),
    ],
)
@pytest.mark.security
def test_a_secret_that_others_can_read_is_reported(
    file: Path, text: str, mode: int, told: str, capfd: pytest.CaptureFixture[str]
) -> None:
    file.write_text(text)
    file.chmod(mode)
    collect(file)
    expected = f"appswitch: warning: others can read {file}, which has a secret ({told}): `chmod 600 {file}`\n"
    assert capfd.readouterr().err == (expected if told else "")


# by real processes ---------------------------------------------------------------------------------------------

one_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)


@one_mode
def test_the_control_socket_has_the_mode_of_the_file(new_switch: Callable[..., Switch]) -> None:
    switch = new_switch()
    file = switch.work / "appswitch.toml"
    file.write_bytes(b"\xef\xbb\xbfsocket-mode = 0o660\r\n")
    switch.control("up", "--config", str(file), status=0)
    assert os.stat(switch.run_dir / "control.sock").st_mode & 0o7777 == 0o660


@pytest.mark.extended
@one_mode
def test_config_show_refuses_what_up_refuses(new_switch: Callable[..., Switch]) -> None:
    for env, words in (
        ({"APPSWITCH_WORKERS": "many"}, ()),
        ({"APPSWITCH_NODE_INTERFACE": "no-such-one"}, ()),
        ({}, ("--socket-mode", "432")),
    ):
        switch = new_switch(env=env)
        up, show = switch.control("up", *words), switch.control("config", "show", *words)
        assert up.returncode == show.returncode != 0
        assert up.stderr.replace("appswitch up", "") == show.stderr.replace("appswitch config show", "")
        assert all(name in up.stderr for name in env)
        assert not switch.run_dir.exists()


@pytest.mark.extended
@one_mode
def test_a_mistyped_variable_is_reported(new_switch: Callable[..., Switch]) -> None:
    switch = new_switch(env={"APPSWITCH_WORKRES": "2", "APPSWITCH_SERVICE_PORT": "7942", "APPSWITCH_LOG_LEVEL": "info"})
    told = (
        "appswitch: warning: unknown variable APPSWITCH_WORKRES (did you mean APPSWITCH_WORKERS?): "
        "see `appswitch config --help`\n"
    )
    assert switch.control("up", status=0).stderr == told
    assert switch.control("ps", status=0).stderr == told
    assert switch.check(["true"], status=0).stderr == "", "that is the program's own"
    switch.control("down", status=0)
    assert switch.check(["true"], status=0).stderr == told, "by the switch that is started for it"
    switch.control("down", status=0)
    refused = switch.check(["true"], status=125, env={"APPSWITCH_WORKERS": "many"}).stderr
    wrong = "APPSWITCH_WORKERS takes a number from 1 to 64, not 'many'; see `appswitch up --help`"
    assert refused == f"{told}appswitch: {wrong}\n"
