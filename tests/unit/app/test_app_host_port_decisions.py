"""Host ports: how they are written, who inherits them, and which bound ports a copy keeps."""

import os
from contextlib import closing

import pytest

from appswitch.app import host_ports as plan_ports
from appswitch.app.file import loader
from appswitch.control.channel import notices
from appswitch.control.errors import SwitchError
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.options import decide
from appswitch.model.address import pack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.options import host_ports
from appswitch.table import own_ports
from appswitch.table.own_ports import BOUND, USED
from appswitch.table.store import Table

VIP = pack("100.64.0.9")


def part(name, digest="a"):
    return Identity("shop", VIP, (("app.file", digest), ("app.part", f"shop/{name}")), 1000)


@pytest.mark.parametrize(
    ("texts", "shown"),
    [(["6379, 5432", "5432/tcp"], "5432,6379"), (["5432 80,"], "80,5432"), ([" ALL", "1"], "all"), (["None"], "none")],
)
def test_spellings(texts, shown):
    assert host_ports.show(host_ports.parse(texts)) == shown


@pytest.mark.parametrize(
    ("text", "error"),
    [
        *((text, "from 1 to 65535") for text in ("", "0", "65536", "-1", "db", "localhost:5432", "1-9")),
        ("8125/udp", "TCP ports only"),
        ("53", "answers DNS"),
        ("none,1", "either none or ports"),
        (",".join(map(str, range(1000, 1257))), "at most 256"),
    ],
)
def test_invalid_ports(text, error):
    with pytest.raises(ValueError, match=error):
        host_ports.parse([text])


def test_the_flag_the_file_its_includes_and_a_part_add_up(tmp_path):
    (tmp_path / "pay").mkdir()
    (tmp_path / "pay/app.toml").write_text('host-ports = 3\n[api]\nrun = "x"\n')
    file = tmp_path / "app.toml"
    file.write_text('host-ports = [1]\n[web]\nrun = "x"\nhost-ports = [2]\n[pay]\napp = "pay"\n')
    plan = plan_ports.added(loader.load(file, "shop", {}), (4,))
    options = [plan.options, plan.parts["web"].options, plan.parts["pay/api"].options]
    assert [each.arguments()[-1] for each in options] == [f"--host-port={ports}" for ports in ("1,4", "1,2,4", "1,3,4")]
    assert plan_ports.in_use(plan) == (1, 2, 3, 4)
    file.write_text('\nhost-ports = true\n[web]\nrun = "x"\n')
    with pytest.raises(SwitchError, match=r"app\.toml:2: host-ports takes"):
        loader.load(file, "shop", {})


@pytest.mark.parametrize("label", ["appswitch.host-port", "appswitch.host-ports"])
def test_containers_have_none(label):
    with pytest.raises(Refusal, match="is not for containers"):
        decide(Facts("web", {label: "5432"}))


def test_a_copy_keeps_only_its_own_bound_ports(tmp_path, monkeypatch):
    with closing(Table(str(tmp_path / "table"))) as table:
        ports, db, plain = table.own_ports, part("db"), Identity("shop", VIP, (), 1000)
        ports.add(part("web"), 5432, USED)
        assert ports.add(db, 5432, BOUND).label == "shop/web"
        ports.add(part("web"), 5432, USED)
        ports.add(part("web"), 6379, USED)
        ports.add(plain, 80, BOUND)
        table.set_claims(VIP, [])
        assert [ports.get(db, port) for port in (5432, 6379, 80)] == [(BOUND, "shop/db", "a", 1000), None, None]
        assert ports.get(part("db", "another folder"), 5432) is None
        ports.forget("a", 1001, parts=(), ports=[5432])
        ports.forget("a", 1000, parts=["shop/db"], ports=[80])
        assert ports.get(db, 5432)
        monkeypatch.setattr(own_ports, "MAX_ENTRIES", 1)
        ports.add(db, 81, BOUND)
        assert ports.get(db, 81).kind == BOUND
        ports.forget("a", 1000, parts=["shop/db"], ports=[0, 5432])
        assert ports.get(db, 5432) is None


@pytest.mark.security
def test_a_runner_ignores_notices_of_other_users(tmp_path):
    if os.geteuid() != 0:
        pytest.skip("sending as another user needs root")
    with notices.listen(str(tmp_path), "a") as sock, notices._new_socket() as sender:
        forged = [(1, 2, notices._CREDENTIALS.pack(os.getpid(), 1234, 1234))]  # SOL_SOCKET, SCM_CREDENTIALS
        sender.sendmsg([b"7 forged"], forged, 0, sock.getsockname())
        notices.send(str(tmp_path), 0, "a", 7, "refused")
        assert list(notices.receive(sock)) == [(7, "refused")]
