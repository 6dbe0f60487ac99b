"""Allow lists from files, app.toml and labels, and those that are suggested."""

import pytest

from appswitch.app.file import loader
from appswitch.cli.commands.policy.allow_list import SuggestedList
from appswitch.control.errors import SwitchError
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.options import decide
from appswitch.launch import allow_list_file
from appswitch.launch.allow_list_file import expand
from appswitch.model.identity import Refusal
from appswitch.model.options.allow_list_suggestion import suggest
from appswitch.switch.program_request import check_request

pytestmark = pytest.mark.security


def test_files_have_comments_and_errors_name_their_line(tmp_path):
    file = tmp_path / "list"
    file.write_text("# build\r\nA.test:22 # git\r\n\r\n*.b.test c.test\r\n", encoding="utf-8-sig")
    assert expand(["@list", "a.test:443"], str(tmp_path)) == "a.test:22,443 *.b.test c.test"
    file.write_text("# nothing\n")
    assert expand([f"@{file}"]) == "none"
    file.write_text("a.test\nhttps://b.test/\n")
    for value, error in (
        (f"@{file}", r"write b.test:443 \(line 2 of"),
        ("@", "after @"),
        (f"@{tmp_path}", "directory"),
    ):
        with pytest.raises(ValueError, match=error):
            expand([value])


def test_labels_separate_entries_by_spaces_and_refuse_files():
    def options(text):
        labels = {"appswitch.egress-allow": text, "appswitch.egress-audit": "True"}
        return check_request(decide(Facts("web", labels)).request).options

    given = options("a.test:22,443 *.b.test")
    assert (given.egress_allow, given.egress_audit) == ("a.test:22,443 *.b.test", True)
    with pytest.raises(Refusal, match="only on the command line"):
        options("@/etc/hostname")


def test_an_application_covers_its_parts_its_includes_and_its_commands(tmp_path):
    def plan(text, included=""):
        (tmp_path / "pay/app.toml").write_text(f'{included}\n[api]\nrun = "x"\n')
        (tmp_path / "app.toml").write_text(f'{text}\n[pay]\napp = "pay"\n')
        loaded = loader.load(tmp_path / "app.toml", "shop", {})
        options = {"app run": loaded.options} | {key: part.options for key, part in loaded.parts.items()}
        words = {key: each.arguments() for key, each in options.items()}
        return {key: [o.removeprefix("--egress-") for o in each if "--egress-" in o] for key, each in words.items()}

    (tmp_path / "pay").mkdir()
    (tmp_path / "pay/list").write_text("c.test\n")
    web = '[web]\nrun = "x"\negress-allow = "b.test"\negress-audit = true\n[db]\nrun = "x"\negress = "deny"'
    assert plan(f'egress-allow = ["a.test"]\n{web}', 'egress-allow = "@list"') == {
        "app run": ["allow=a.test"],
        "web": ["allow=a.test", "allow=b.test", "audit"],
        "db": [],
        "pay/api": ["allow=a.test", "allow=c.test"],
    }
    assert plan("egress-allow = []")["pay/api"] == ["allow=none"]
    assert plan('egress-audit = true\n[web]\nrun = "x"\negress-audit = false')["web"] == []
    with pytest.raises(SwitchError, match=r"pay/app\.toml:1: egress-audit would lift"):
        plan('egress-allow = "a.test"', "egress-audit = true")
    with pytest.raises(SwitchError, match=r"app\.toml:2: egress-allow .* write a\.test:443"):
        plan('\negress-allow = "https://a.test"')


def test_a_suggestion_has_all_names_of_an_address_and_keeps_denials_apart():
    def row(destination, port, name=None, rule="audit: not in the allow list"):
        return {"client": "c", "destination": destination, "port": port, "dns_name": name, "rule": rule}

    flows = [row("192.0.2.1", 443, "b.test"), row("192.0.2.1", 22), row("2001:db8::1", 80), row("192.0.2.3", 1)]
    denials = [row("192.0.2.3", 1, "hosts.test"), row("a.test", 0), row("_srv.test", 0), row("*.test", 0)]
    denials += [row("no.test", 0, rule="not in the allow list")]
    assert suggest(flows, denials, {("c", "192.0.2.1"): ["a.test", "b.test", "x\n.test"]}) == (
        ["_srv.test", "a.test:22,443", "b.test:22,443", "hosts.test:1", "[2001:db8::1]:80"],
        ["no.test"],
    )


def test_a_suggestion_does_not_advise_removing_a_lookup_that_the_program_needs():
    _, service, alias = SuggestedList("c", ["_mongodb._tcp.a.test", "edge.test"], [], []).text().splitlines()
    assert service == "_mongodb._tcp.a.test  # a service record, by which it finds servers: needs no ports"
    assert alias.endswith("remove it if the program works without it")


@pytest.mark.parametrize(
    ("contents", "reason"),
    [
        (b"a.test b.test c.test", "at most 2 entries: shorten"),
        (b"#" * 101, "files of at most"),
        (b"\xff\xfea", "cannot read .*/list"),
    ],
)
def test_a_file_is_refused_rather_than_read_in_part(tmp_path, monkeypatch, contents, reason):
    monkeypatch.setattr(allow_list_file, "MAX_FILE_SIZE", 100)
    monkeypatch.setattr(allow_list_file.allow_list, "MAX_ENTRIES", 2)
    (tmp_path / "list").write_bytes(contents)
    with pytest.raises(ValueError, match=reason):
        expand([f"@{tmp_path}/list"])
