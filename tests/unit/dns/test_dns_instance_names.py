"""The names below `instances.NAME`, for a program that waits for another name."""

import dnslib
import pytest

from appswitch.dns.answers import WithExpectedNames, decide


class OneInstance:
    def addresses(self, name):
        return ["100.64.1.2"] if name == "web" else None

    def instances(self, name, service):
        return {"100-64-1-3.instances.web": "100.64.1.3"}


@pytest.mark.parametrize(
    ("label", "code", "addresses"),
    [("100-64-1-3", "NOERROR", ["100.64.1.3"]), ("100-64-1-9", "NXDOMAIN", []), ("_tcp", "NOERROR", [])],
)
def test_only_instances_and_the_parents_of_service_records_exist(label, code, addresses):
    query = bytes(dnslib.DNSRecord.question(f"{label}.instances.web").pack())
    directory = WithExpectedNames(OneInstance(), {"db": "100.64.1.4"})
    answer = dnslib.DNSRecord.parse(decide(query, directory, over_tcp=False, virtual_range="100.64.0.0/10").message)
    assert dnslib.RCODE[answer.header.rcode] == code
    assert [str(record.rdata) for record in answer.rr] == addresses
