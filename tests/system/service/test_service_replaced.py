"""A released switch keeps working after pip has replaced its files, though it imports some modules only on demand."""

import os
import signal
import tempfile
from pathlib import Path

import pytest

from appswitch.control.paths import RunDir
from support import modes
from support.program import wait_until
from support.released import Versions, use
from system.kernel.conftest import actor_file, actor_on, hosts, kernel_on, udp_on
from system.kernel.using import KERNEL
from system.secure import using
from system.service.loads import cluster_of_one, roles, status

pytestmark = pytest.mark.slow

__all__ = ["actor_file", "actor_on", "hosts", "kernel_on", "udp_on"]

NEW = "91"
one_mode = pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)


@pytest.fixture
def versions(appswitch_command, public, request):
    """A private installation of a release, by default 0.3.0."""
    folder = Path(tempfile.mkdtemp(dir=public))
    folder.chmod(0o755)
    return Versions(appswitch_command, folder, getattr(request, "param", "0.3.0"))


def replace_files(switch, versions):
    versions.replace_files(NEW)
    use(switch, versions.today)
    assert status(switch)["version"] != NEW


def await_upgrade(switch, role):
    wait_until(lambda: status(switch)["version"] == NEW and role in roles(switch), switch.describe)
    assert "Traceback" not in switch.describe()


@pytest.mark.extended
@one_mode
@pytest.mark.parametrize("versions", ["0.2.0", "0.3.0", "0.4.0"], indirect=True)
def test_first_api_request_is_answered(new_switch, versions, python):
    switch = new_switch()
    use(switch, versions.released)
    switch.up()
    switch.run([python, "-m", "http.server", "80"], name="web")
    switch.wait_service("web")
    replace_files(switch, versions)
    curl = ["curl", "-fsS", "--unix-socket", RunDir(str(switch.run_dir)).api, "http://localhost/v1/services"]
    request = switch.start(curl, "curl", switch.mode.switch_owner)
    assert request.wait() == 0, switch.describe()
    assert '"web"' in request.output()
    await_upgrade(switch, "api")
    switch.check(["curl", "-fsS", "http://web/"], status=0)


@pytest.mark.extended
@one_mode
@pytest.mark.parametrize("versions", ["0.1.0", "0.3.0", "0.4.0"], indirect=True)
def test_router_is_restarted(new_switch, versions):
    switch = new_switch()
    use(switch, versions.released)
    switch.up(*cluster_of_one())
    replace_files(switch, versions)
    os.kill(roles(switch)["router"], signal.SIGKILL)
    await_upgrade(switch, "router")


@pytest.mark.extended
def test_gateway_is_restarted(hosts, versions):
    [host] = hosts(1)
    use(host, versions.released)
    host.up("--node-interface", "eth0", "--gateway", "eth0")
    replace_files(host, versions)
    os.kill(roles(host)["gateway"], signal.SIGKILL)
    await_upgrade(host, "gateway")


@pytest.mark.extended
def test_kernel_generator_is_refused_until_the_upgrade(hosts, versions, kernel_on):
    [host] = hosts(1)
    use(host, versions.released)
    host.up()
    replace_files(host, versions)
    assert "up --upgrade" in host.check(["true"], options=KERNEL, status=125).stderr
    host.up("--upgrade")
    using.server(kernel_on, host, "web")
    using.await_reached(using.client(kernel_on, host), "web")


@pytest.mark.extended
@pytest.mark.parametrize("versions", ["0.3.0", "0.4.0"], indirect=True)
def test_secure_member_answers_trust(hosts, versions):
    [host] = hosts(1)
    use(host, versions.released)
    using.found(host)
    authority = host.cli("trust", "-o", "json")["authority"]
    replace_files(host, versions)
    assert host.cli("trust", "-o", "json")["authority"] == authority
    await_upgrade(host, "router")


@pytest.mark.parametrize("versions", ["0.3.0", "0.4.0"], indirect=True)
@pytest.mark.security
def test_secure_member_applies_a_policy_and_removes_its_tunnel(hosts, versions, tmp_path):
    [host] = hosts(1)
    use(host, versions.released)
    using.found(host)
    assert "appswitch" in host.namespace.ip("link show")
    replace_files(host, versions)
    (tmp_path / "policy.toml").write_text('default = "deny"\n')
    host.cli("policy", "apply", str(tmp_path / "policy.toml"))
    assert status(host)["version"] != NEW
    host.cli("down")
    assert "appswitch" not in host.namespace.ip("link show")
