"""What becomes of each distribution's nsswitch.conf for programs, and what `doctor` says about it."""

import pytest

from appswitch.cli.checks import NOTE, PROBLEM, name_sources
from appswitch.launch import nsswitch

WORKING = {
    "Debian": "files mdns4_minimal [NOTFOUND=return] dns myhostname",
    "Ubuntu": "files mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns",
    "Fedora": "files myhostname mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns",
    "RHEL": "files dns myhostname",
    "Arch": "mymachines resolve [!UNAVAIL=return] files myhostname dns",
    "openSUSE": "files mdns_minimal [NOTFOUND=return] dns",
    "NixOS": "mymachines mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] files myhostname dns",
    "Alpine": "files dns",
}


@pytest.mark.parametrize("line", WORKING.values(), ids=WORKING)
def test_a_file_that_works_without_resolved_stays(line: str) -> None:
    text = f"# hosts: resolve\npasswd: files\nhosts:\t{line}\n".encode()
    assert nsswitch.for_programs(text) == text
    assert nsswitch.asks_resolved(text) == ("resolve" in line)


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("resolve", "files dns"),
        ("files resolve [!UNAVAIL=return] myhostname # dns", "files dns myhostname"),
        ("mdns [NOTFOUND=return] resolve[!UNAVAIL=return]files", "mdns [NOTFOUND=return] files dns"),
        ("resolve [!UNAVAIL=return] dns", "files dns"),
        ("resolve [!UNAVAIL=return] dns files", "files dns"),
        ("files resolve [ NOTFOUND=return UNAVAIL=return ] dns", "files dns"),
        ("resolve files [NOTFOUND=return] dns", "files dns"),
    ],
)
def test_files_and_dns_take_the_place_of_resolved(line: str, wanted: str) -> None:
    assert nsswitch.for_programs(f"hosts: {line}\ngroup: sss".encode()) == f"hosts: {wanted}\ngroup: sss".encode()


def findings(text: str, modules: str, *, has_nscd: bool = False) -> list[tuple[str, str]]:
    found = name_sources.judge(text.encode(), "FILE", modules.split().__contains__, has_nscd=has_nscd)
    return [(finding.state, finding.text) for finding in found]


def test_doctor_is_silent_about_sources_that_are_served_or_do_nothing() -> None:
    assert findings("passwd: files systemd sss\nhosts: resolve myhostname mdns4", "systemd resolve myhostname") == []
    assert findings("", "") == []


def test_doctor_names_each_source_that_is_not_served() -> None:
    assert findings("hosts: files", "") == [(PROBLEM, "programs do not use DNS, so names do not resolve")]
    assert findings("hosts: mdns4 mymachines dns\npasswd: sss ldap\ngroup: sss", "mdns4 sss", has_nscd=True) == [
        (NOTE, "mdns4 in FILE finds no .local names for programs with an allow list or a sandbox"),
        (NOTE, "programs find no hosts by mymachines in FILE, because it needs nscd"),
        (NOTE, "of the accounts from sss in FILE, a sandbox knows only the caller's user and groups"),
        (NOTE, "of the accounts from ldap in FILE, programs know only the caller's user and groups"),
    ]
