"""The CNAME and the announced queries that end a resolver's search, read back by dnslib."""

import dnslib
import pytest

from appswitch.dns import search_end
from appswitch.dns.answers import decide
from appswitch.dns.search_end import AnnouncedQueries, short_names, with_cname

LONGEST = ".".join(["a" * 60] * 4)


class Names:
    def addresses(self, name):
        return {"db": ["100.64.1.3"], "six": ["fd00::6"], LONGEST: ["100.64.1.4"]}.get(name)


def plain(name, qtype):
    return decide(bytes(dnslib.DNSRecord.question(name, qtype).pack()), Names(), over_tcp=False).message


@pytest.mark.parametrize(("name", "lacking", "other"), [("Db.appswitch", "AAAA", "A"), ("six", "A", "AAAA")])
def test_the_target_of_the_cname_resolves_as_the_name_does(name, lacking, other):
    answer = dnslib.DNSRecord.parse(with_cname(plain(name, lacking)))
    [cname] = answer.rr
    assert (str(cname.rname), cname.rtype, cname.ttl) == (f"{name}.", dnslib.QTYPE.CNAME, 5)
    assert answer.auth == dnslib.DNSRecord.parse(plain(name, lacking)).auth

    def data(asked, qtype):
        answer = dnslib.DNSRecord.parse(with_cname(plain(asked, qtype)))
        return answer.header.rcode, [str(record.rdata) for record in answer.rr]

    assert data(str(cname.rdata), other) == data(name, other)
    assert data(str(cname.rdata), lacking) == (dnslib.RCODE.NOERROR, [])


@pytest.mark.parametrize(
    ("name", "qtype"),
    [("db", "A"), ("db", "CNAME"), ("db", "MX"), ("nobody.appswitch", "AAAA"), (f"{LONGEST}.appswitch", "AAAA")],
)
def test_other_answers_stay_as_they_are(name, qtype):
    answer = plain(name, qtype)
    assert with_cname(answer) == answer


@pytest.mark.parametrize("code", [dnslib.RCODE.NOERROR, dnslib.RCODE.NXDOMAIN])
def test_an_empty_answer_has_an_soa_that_forbids_caching(code):
    query = dnslib.DNSRecord.question("db.corp.test", "AAAA")
    query.add_ar(dnslib.EDNS0(udp_len=1232))
    answer = dnslib.DNSRecord.parse(search_end.empty_answer(bytes(query.pack()), code))
    [soa] = answer.auth
    assert (answer.header.rcode, answer.rr, len(answer.ar)) == (code, [], 1)
    assert (str(soa.rname), soa.ttl, soa.rdata.times[-1]) == ("corp.test.", 0, 0)


def test_a_name_may_come_from_several_searches():
    assert short_names("db.a.test", ["test", "a.test", "b.test", "db.a.test"]) == ["db.a", "db"]


def test_an_announcement_covers_every_such_query_until_it_expires():
    announced = AnnouncedQueries()
    announced.add("query", 0)
    assert [announced.is_due(query, 2) for query in ("query", "query", "other")] == [True, True, False]
    assert not announced.is_due("query", search_end.ANNOUNCEMENT_LIFETIME)
