"""`--wait-for` and `flows` say why a service cannot be reached."""

import pytest

from appswitch.model.telemetry.flow import NO_LISTENER, ONLY_ON_LOOPBACK
from support import modes
from support.needs import need
from support.program import wait_until

pytestmark = pytest.mark.slow


def rules(switch, client):
    return [row["rule"] for row in switch.cli("flows", "--from", client, "-o", "json")]


@pytest.mark.extended
def test_after_five_seconds_it_says_what_wait_would_and_keeps_waiting(shared, actor):
    server = actor("ledger")
    server("l = listen(80)")
    client = actor(options=["--wait-for", "ledger", "--wait-timeout", "10m"])
    client.begin("outcome('ledger', 81)")
    wait_until(client.program.errors, lambda: "the explanation")
    expected = shared.control("wait", "--timeout", "0", "ledger:81", status=1).stderr
    assert client.program.errors() == expected.replace("after 0s", "after 5s")
    server("greet(listen(81), 'at last')")
    client.end()
    assert NO_LISTENER not in str(shared.cli("flows", "--to", "ledger", "-o", "json"))


@pytest.mark.parametrize("options", [[], ["--wait-in-background"]], ids=["held", "background"])
def test_each_mistake_is_explained_once_and_its_flows_have_the_hint(shared, actor, options):
    actor("billing")("l = listen(80); private = listen(82, '127.0.0.1')")
    name = f"mistaken-{len(options)}"
    client = actor(name, options=["--wait-for", "billing", "--wait-for", "biling", "--wait-timeout", "0.1", *options])
    for target in ("'billing', 81", "'billing', 82", "'biling', 80", "'billing', 81"):
        client(f"outcome({target})")
    port, loopback, typo, _ = rules(shared, name)
    assert port == f"{NO_LISTENER}; it listens on 80"
    assert loopback == ONLY_ON_LOOPBACK
    assert typo.endswith("did you mean 'billing'?")
    port, loopback, typo = client.program.errors().splitlines()
    assert port.endswith("but not on 81")
    assert "only on 127.0.0.1" in loopback
    assert typo.endswith("did you mean 'billing'?")


@pytest.mark.security
@pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == "user-own"], ids=str, indirect=True)
@pytest.mark.parametrize("restriction", ["--tag=group=guests", "--sandbox"])
def test_a_program_learns_no_name_or_port_that_it_may_not_reach(switch, restriction):
    switch.run([need("busybox"), "httpd", "-f", "-p", "4711"], name="payroll", tags=["group=staff"])
    switch.wait_service("payroll")
    options = ["--wait-for", "payroll", "--wait-for", "payrol", "--wait-timeout", "0.1", restriction]
    if restriction == "--sandbox":
        options += ["--tag=group=staff", "--egress-allow", "payroll:80", "--egress-allow", "payrol:80"]
    project = switch.work / "project"
    switch.check(["mkdir", project], status=0)
    errors = switch.check(["curl", "-s", "http://payroll/", "http://payrol/"], options=options, cwd=project).stderr
    assert errors.count("is not up") == 2
    assert "4711" not in errors
    assert "did you mean" not in errors
