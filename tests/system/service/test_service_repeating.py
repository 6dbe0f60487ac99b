"""What makes repeated connections cheap changes nothing that programs see."""

from support.program import wait_until


def test_a_reused_dns_reply_is_never_stale(shared, actor):
    def reused():
        return shared.ask("status")["counters"]["dns_reused"]

    server, client, before = actor("moving", ip="10.8.8.1"), actor("asking"), reused()
    server("None")  # it has started
    client("from socket import getaddrinfo, gethostbyname")
    assert client("{gethostbyname('moving') for _ in range(20)} == {'10.8.8.1'}")
    assert reused() - before >= 10
    server.close()
    wait_until(lambda: all(row["name"] != "moving" for row in shared.ask("ps")), lambda: "its end")
    client("getaddrinfo('asking', 80)")
    actor("moving", ip="10.8.8.2")("None")
    assert client("gethostbyname('moving')") == "10.8.8.2"
