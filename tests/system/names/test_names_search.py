"""A resolver's search ends at one of our names, and a short name hides no full one.

The host's search domain has a wildcard, so a search that went on would find a stranger in both address families.
"""

import json
import re
import shutil

import pytest

from appswitch.dns.resolv_conf import MARKERS
from support import modes
from support.internet import RESOLVER
from support.needs import need
from system.grants.world import denials, world
from system.names.ending import await_held, run_to_end
from system.names.resolvers import LIBRARIES, SOURCES, resolver_program

__all__ = ["resolver_program"]
pytestmark = [pytest.mark.slow, pytest.mark.same_without_core]

DB, DOTTED, SIX = "100.64.7.7", "100.64.7.8", "fd00::7"
STRANGER4, STRANGER6 = "192.0.2.66", "2001:db8::66"
#: Enough for the relay, and then for the kernel, to repeat the answers.
REPEATS = 100
#: c-ares ends its search at the SERVFAIL for its next step, and then reports this.
C_ARES_SERVFAIL = "Could not contact DNS servers"


@pytest.fixture(scope="module")
def internet(appswitch_command):
    with world(appswitch_command, mode=modes.MODES[0]) as made:
        made.records["*.corp.test"] = made.records["*.prod.corp.test"] = [STRANGER4, STRANGER6]
        made.records["*.appswitch.corp.test"] = made.records["*.lab.test"] = [STRANGER4, STRANGER6]
        made.ttl = 60
        [host] = made
        host.resolv_conf.write_text(f"{host.resolv_conf.read_text().rstrip()} Lab.test.\n")
        host.up()
        for name, address in (("db", DB), ("db.prod", DOTTED), ("six", SIX)):
            host.run(["sleep", "infinity"], name=name, ip=address)
            host.cli("run", "--wait-for", name, "--", "true")
        run_to_end(host, "ended")
        await_held(host, "ended")
        yield made


def results(host, program, *questions, options=()):
    return host.check([program, *questions], status=0, options=options).stdout.splitlines()


@pytest.mark.security
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_search_for_a_missing_family_finds_no_stranger(internet, resolver_program, library):
    questions = ["6:db", "6:DB", "6:db.prod", "6:db.appswitch", "6:instances.db", "4:six", "6:ended"]
    internet.asked.clear()
    found = results(internet[0], resolver_program(library), *questions)
    failures = {"none", C_ARES_SERVFAIL} if library == "c-ares" else {"none"}
    assert (len(found), set(found) - failures) == (len(questions), set())
    assert internet.asked == []
    assert results(internet[0], resolver_program(library), "6:other") == [f"other.corp.test {STRANGER6}"]


@pytest.mark.parametrize("library", LIBRARIES)
def test_the_canonical_name_is_the_programs_own(internet, resolver_program, library):
    found = results(internet[0], resolver_program(library), "0:db", "4:db", "0:six", "6:six")
    assert found == [f"db.appswitch {DB}"] * 2 + [f"six.appswitch {SIX}"] * 2


@pytest.mark.security
@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("name", ["db", "ended"])
def test_short_and_full_names_keep_their_meanings_in_repeated_answers(internet, resolver_program, library, name):
    found = results(internet[0], resolver_program(library), *[f"6:{name}", f"6:{name}.corp.test"] * REPEATS)
    short, full = set(found[::2]), set(found[1::2])
    if library in ("glibc", "musl"):
        assert (short, full) == ({"none"}, {f"{name}.corp.test {STRANGER6}"})
    else:  # their next step looks like a lookup of the full name, so both may fail
        assert not [result for result in short if STRANGER6 in result]
        assert "none" not in full


def test_threads_look_up_both_names_at_once(internet, python, public):
    program = shutil.copy(SOURCES / "two_kinds_at_once.py", public)
    [line] = results(internet[0], python, program)
    assert json.loads(line) == [["db", "none"], ["db.corp.test", STRANGER6]]


def test_the_jvm_finds_no_stranger(internet, public):
    program = shutil.copy(SOURCES / "LookUp.java", public)
    names = ["six", "db", "six.corp.test"]
    assert results(internet[0], need("java"), "-Djava.net.preferIPv4Stack=true", program, *names) == [
        "none",
        DB,
        STRANGER4,
    ]
    assert results(internet[0], need("java"), program, "six", "db") == ["fd00:0:0:0:0:0:0:7", DB]


def test_a_resolver_that_takes_only_hostnames_searches_past_the_markers(internet):
    def search(name):
        return results(internet[0], need("adnshost"), "--search", "--type", "a", name)

    assert search("other") == [f"other.corp.test A {STRANGER4}"]
    assert search("db") == [f"db.appswitch A {DB}"]


@pytest.mark.security
@pytest.mark.parametrize("marker", MARKERS)
def test_no_program_can_take_a_name_below_a_marker(internet, marker):
    """Check that `run` refuses such a name, because it would intercept other programs' lookups of `other`."""
    assert "cannot be a name" in internet[0].check(["true"], status=125, options=[f"--name=other.{marker}"]).stderr


@pytest.mark.parametrize("library", ["glibc", "go"])
def test_an_allow_list_denies_no_step_of_such_a_search(internet, resolver_program, library):
    options = [f"--name=listed-{library}", "--egress-allow=git.test"]
    assert results(internet[0], resolver_program(library), "6:db", "6:other", options=options) == ["none", "none"]
    denied = {name for name, _ in denials(internet[0], f"listed-{library}")}
    assert "other.corp.test" in denied
    assert not [name for name in denied if name.startswith("db") or name.endswith(MARKERS)]


def test_a_search_for_another_type_ends_too(internet):
    def answer(*arguments):
        return results(internet[0], need("dig"), "+short", *arguments)

    internet.asked.clear()
    assert answer("+search", "_ldap._tcp.db", "SRV") == []
    assert internet.asked == []


@pytest.mark.security
def test_every_query_that_may_follow_the_second_marker_fails(internet):
    questions = [
        "db.end2.localhost.appswitch",
        "AAAA",
        "db.corp.test",
        "AAAA",
        "db.lab.test",
        "AAAA",
        "db.corp.test",
        "AAAA",
    ]
    printed = "".join(results(internet[0], need("dig"), "+noall", "+comments", *questions))
    assert re.findall(r"status: (\w+)", printed) == ["NXDOMAIN"] + ["SERVFAIL"] * 3


def test_a_query_for_the_name_itself_gets_no_cname(internet):
    assert results(internet[0], need("dig"), "+short", "db", "AAAA", "db.appswitch", "AAAA") == []


def test_no_client_may_cache_the_answer_that_a_search_must_not_find(internet):
    found = results(internet[0], need("dig"), "+noall", "+answer", "db.corp.test", "AAAA", "db.corp.test", "A")
    [ttl_of_missing_family, ttl_of_other] = (int(line.split()[1]) for line in found)
    assert (ttl_of_missing_family, ttl_of_other > 0) == (0, True)


@pytest.mark.security
def test_no_search_finds_a_stranger_although_a_long_list_has_no_room_for_the_markers(
    appswitch_command, resolver_program
):
    with world(appswitch_command) as internet:
        [host] = internet
        internet.records["*.corp.test"] = [STRANGER4, STRANGER6]
        host.resolv_conf.write_text(f"nameserver {RESOLVER}\nsearch a.test b.test c.test d.test e.test corp.test\n")
        host.up()
        found = results(host, resolver_program("glibc"), "6:db", "0:db.corp.test", "6:web", options=["--name=db"])
        assert found == ["none", f"db.corp.test {STRANGER4}", f"web.corp.test {STRANGER6}"]
        assert results(host, resolver_program("go"), "6:db", options=["--name=db"]) == ["none"]
        found = results(host, resolver_program("musl"), "6:db", "0:db.corp.test", options=["--name=db"])
        assert found == ["none", f"db.corp.test {STRANGER4}"]
