"""The messages for an alias of an outside name, read back with another DNS library."""

import dnslib
import pytest

from appswitch.dns import aliases
from appswitch.model.identity import Refusal
from appswitch.model.options import links

NAME = "pg.corp.example"


def resolve(kind, zone, *, over_tcp=False, cut=None):
    query = bytes(dnslib.DNSRecord.question("Db.appswitch", kind).pack())
    reply = dnslib.DNSRecord.parse(aliases.query_for(query, NAME)).reply()
    reply.add_answer(*dnslib.RR.fromZone(zone))
    return dnslib.DNSRecord.parse(aliases.answer_for(query, bytes(reply.pack())[:cut], over_tcp=over_tcp))


@pytest.mark.parametrize(
    "data",
    ["A 192.0.2.1", 'TXT "x"', f"MX 1 m.{NAME}.", f"SRV 1 2 3 s.{NAME}.", f"SOA a.{NAME}. b.{NAME}. 1 2 3 4 5"],
)
def test_the_records_follow_a_cname(data):
    zone = f"{NAME}. 30 CNAME one.corp.example.\none.corp.example. 60 {data}"
    answer = resolve(data.split()[0], zone)
    assert str(answer.q.qname) == "Db.appswitch."
    assert list(map(str, answer.rr)) == list(map(str, dnslib.RR.fromZone(f"Db.appswitch. 5 CNAME {NAME}.\n{zone}")))


def test_long_and_damaged_answers():
    zone = "\n".join(f"{NAME}. 60 A 192.0.2.{number}" for number in range(29))
    assert (resolve("A", zone).header.tc, len(resolve("A", zone).rr)) == (1, 29)
    assert len(resolve("A", zone, over_tcp=True).rr) == 30
    assert resolve("A", zone, cut=-1).header.rcode == dnslib.RCODE.SERVFAIL


def test_which_names_lead_outside():
    texts = [f"db={NAME}", "a=web", "b=web.", "c=db.shop.appswitch", "d.test=d.test"]
    assert links.outside_aliases(texts, is_part=False) == ("db", "b")
    assert links.outside_aliases(links.as_texts(links.parse(texts), ("db", "b")), is_part=False) == ("db", "b")
    asked = ["db", "_pg._tcp.db.appswitch", "x.db"]
    assert [links.outside_name(each, {"db": NAME}) for each in asked] == [NAME, f"_pg._tcp.{NAME}", None]


@pytest.mark.parametrize(
    ("given", "advised"),
    [("192.0.2.50", "192.0.2.50:PORT"), ("192.0.2.50:5432", "192.0.2.50:5432"), ("2001:db8::1", "[2001:db8::1]:PORT")],
)
def test_a_link_to_an_address_names_the_right_command(given, advised):
    with pytest.raises(Refusal) as refusal:
        links.parse([f"db={given}"])
    assert str(refusal.value).endswith(f"`appswitch forward --name db {advised}`")
