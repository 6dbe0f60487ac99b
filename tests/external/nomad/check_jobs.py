"""The jobs of docs/guides/nomad.md under a real Nomad: `make check WHAT=nomad`."""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import build_runtime
import pytest

from external.containers import dockerd
from external.containers.images import BOX
from external.containers.machine import APPSWITCH, Machine
from external.nomad.confined import ConfinedMachine

PAGE = (Path(__file__).parents[3] / "docs/guides/nomad.md").read_text()
#: The page's examples, by their first label.
BLOCKS = {name: text for text, name in re.findall(r'```hcl\n(\w+ "(\w+)".*?)```', PAGE, re.DOTALL)}
HOST = "10.50.0.1"
# Only these fingerprints run: the others would look for cloud providers, Consul and Vault.
_AGENT = """
data_dir = "/run/nomad"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  network_interface = "eth0"
  cpu_total_compute = 4000
  cni_path = "/usr/lib/cni"
  options {
    "fingerprint.allowlist" = "arch,bridge,cgroup,cni,cpu,host,memory,network,nomad,plugins_cni,signal,storage"
    "driver.allowlist" = "raw_exec,docker"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
"""


@pytest.fixture(scope="module")
def machine() -> Iterator[Machine]:
    nomad = shutil.which("nomad", path=os.environ.get("NOMAD_DIR"))
    assert nomad, "nomad is not found: run `make check WHAT=nomad`"
    assert os.geteuid() == 0, "Nomad needs root"
    build_runtime.build()
    with ConfinedMachine() as made:
        made.sh(f"ip link add eth0 up type veth peer wire; ip link set wire up; ip address add {HOST}/24 dev eth0")
        made.up()
        dockerd.set_up(made)
        plugin = BLOCKS["docker"].replace("config {", f'config {{\ninfra_image = "{BOX}"\ngc {{ image = false }}')
        (made.folder / "agent.hcl").write_text(_AGENT + plugin)
        made.sh(f"mkdir bin; ln -s {APPSWITCH} {os.path.abspath(nomad)} bin")
        made.sh("PATH=$PWD/bin:$PATH nomad agent -config agent.hcl &>nomad.log &")
        made.until("bin/nomad node status | grep -w ready")
        yield made


def run(machine: Machine, job: str) -> None:
    (machine.folder / "job.hcl").write_text(BLOCKS[job].replace('image   = "busybox"', f'image = "{BOX}"'))
    machine.sh("bin/nomad job run -detach job.hcl")


def test_every_example_is_run() -> None:
    assert set(BLOCKS) == {"site", "docker", "shop", "blog"}
    assert PAGE.count("```hcl") == len(BLOCKS)


def test_raw_exec(machine: Machine) -> None:
    run(machine, "site")
    machine.wait_service("site")
    assert machine.sh("appswitch run -- curl -sS http://site/") == "site"
    assert machine.until(f"curl -sf http://{HOST}:8080/") == "site"
    machine.sh("bin/nomad job stop -detach site")
    machine.wait_service("site", 0)


def test_docker(machine: Machine) -> None:
    run(machine, "shop")
    machine.wait_service("shop", 2)
    assert sorted(machine.sh("appswitch run -- curl -sS http://shop/ http://shop/").split()) == ["0", "1"]


def test_docker_in_bridge_mode(machine: Machine) -> None:
    run(machine, "blog")
    assert machine.until("appswitch run -- curl -sf http://blog/") == "blog"
    assert machine.until(f"curl -sf http://{HOST}:8081/") == "blog"
    [row] = [row for row in machine.ask("ps") if row["name"] == "blog"]
    assert "engine.network=nomad" in row["engine_tags"]
