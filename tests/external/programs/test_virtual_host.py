"""Prometheus, NATS, vsftpd and PgBouncer, with the programs of one name spread over several hosts."""

import json
import subprocess
from pathlib import Path

import pytest

from support.modes import Person
from support.needs import need
from support.program import wait_until
from system.hosts.clusters import NODE, members
from system.hosts.conftest import hosts, trio

pytestmark = pytest.mark.slow

__all__ = ["hosts", "trio"]

#: initdb needs a user with an entry in /etc/passwd, and both servers refuse root.
NOBODY = Person(65534, 65534)


def fetch(host, url):
    """Return the JSON document at a URL, or an empty one if there is no answer yet."""
    return json.loads(host.check(["sh", "-c", f"{need('curl')} -sf '{url}' || echo {{}}"]).stdout)


def folder(host, name):
    host.base.chmod(0o755)
    path = host.base / name
    path.mkdir(0o755)
    return path


@pytest.mark.extended
def test_prometheus_scrapes_each_instance(trio):
    programs = []
    for host in trio:
        site = folder(host, "site")
        (site / "metrics.txt").write_text(f"number {host.number}\n")
        options = ["--hostname=web-1"] if host.number == 1 else []
        programs.append(host.run([need("busybox"), "httpd", "-f", "-h", site], name="web", options=options))
    monitor = trio[0]
    monitor.wait_service("web", 80, count=3)
    discovery = {
        "a": {"names": ["instances.web"], "type": "A", "port": 80},
        "srv": {"names": ["_80._tcp.instances.web"]},
    }
    jobs = [
        {"job_name": job, "metrics_path": "/metrics.txt", "scrape_interval": "1s", "dns_sd_configs": [names]}
        for job, names in discovery.items()
    ]
    work = folder(monitor, "prometheus")
    (work / "config.yml").write_text(json.dumps({"scrape_configs": jobs}))
    command = [need("prometheus"), f"--config.file={work}/config.yml", f"--storage.tsdb.path={work}/data"]
    programs.append(monitor.run(command, name="prometheus"))

    def scraped():
        series = fetch(monitor, "http://prometheus:9090/api/v1/query?query=number").get("data", {}).get("result", [])
        return sorted((each["metric"]["job"], each["value"][1]) for each in series)

    wait_until(lambda: scraped() == [(job, number) for job in discovery for number in "123"], lambda: str(scraped()))
    for program in programs:
        program.stop()


@pytest.mark.extended
def test_nats_servers_of_one_name_form_a_cluster(trio):
    command = [need("nats-server"), "-m=8222", "--cluster_name=main", "--cluster=nats://0.0.0.0:6222"]
    command.append("--routes=nats://instances.nats:6222")
    hostnames = [f"nats-{host.number}" for host in trio]
    programs = []
    for host, hostname in zip(trio, hostnames, strict=True):
        # A server tries one of the addresses, once. Servers that start together may all miss one of them.
        wait_until(lambda host=host: len(host.services("nats", 6222)) == len(programs), host.describe)
        advertise = f"--cluster_advertise={hostname}:6222"
        programs.append(host.run([*command, advertise], name="nats", options=[f"--hostname={hostname}"]))

    def peer_counts():
        reports = [fetch(trio[0], f"http://{hostname}.appswitch.:8222/routez") for hostname in hostnames]
        peers = {each.get("server_id"): {route["remote_id"] for route in each.get("routes", ())} for each in reports}
        return list(map(len, peers.values()))

    wait_until(lambda: peer_counts() == [2, 2, 2], lambda: "\n".join(map(str, [peer_counts(), *programs])))
    for program in programs:
        program.stop()


@pytest.mark.extended
def test_passive_ftp_at_localhost(trio):
    near, far, _ = trio
    files = folder(near, "files")
    (files / "greeting").write_text("hello\n")
    settings = ["listen=YES", "anonymous_enable=YES", "ftp_username=daemon", "seccomp_sandbox=NO"]
    settings += [f"anon_root={files}", f"secure_chroot_dir={folder(near, 'empty')}"]
    (near.base / "vsftpd.conf").write_text("\n".join(settings))
    server = near.run([need("vsftpd"), near.base / "vsftpd.conf"], name="files")
    far.wait_service("files", 21)
    downloads = far.check([need("curl"), "-sS", "--disable-epsv", *["ftp://127.0.0.1/greeting"] * 40], name="files")
    assert downloads.stdout == "hello\n" * 40, downloads.stderr
    server.stop()


@pytest.mark.extended
def test_pgbouncer_reconnects_after_its_servers_host_has_failed(hosts):
    doomed, survivor = hosts(2)
    doomed.up(*NODE)
    survivor.up("--join", doomed.token(), "--timings=local", "--failover-grace=1s")
    need("pg_ctlcluster")
    binaries = max(Path("/usr/lib/postgresql").glob("*/bin"))
    work = folder(survivor, "postgres")
    NOBODY.give(work)
    setup = f"{binaries}/initdb -D primary -U postgres -A trust --no-sync && cp -a primary standby"
    subprocess.run(["sh", "-c", setup], cwd=work, check=True, capture_output=True, **NOBODY.popen_arguments())
    (work / "users").write_text('"postgres" ""\n')
    settings = ["[databases]", "postgres = host=127.0.0.1", "[pgbouncer]", "listen_addr = *", "unix_socket_dir ="]
    settings += ["auth_type = trust", f"auth_file = {work}/users", "pool_mode = transaction"]
    (work / "pgbouncer.ini").write_text("\n".join([*settings, ""]))

    def start_postgres(host, role):
        command = [binaries / "postgres", "-D", work / role, "-k", "", "-c", f"cluster_name={role}"]
        server = host.run(command, name="db", options=["--user=nobody"])
        wait_until(lambda: "ready to accept" in server.errors(), host.describe)

    def query():
        command = f"{binaries}/psql -h db -p 6432 -U postgres -Atc 'show cluster_name' || echo failed"
        return survivor.check(["sh", "-c", command]).stdout.strip()

    start_postgres(doomed, "primary")
    survivor.run([need("pgbouncer"), work / "pgbouncer.ini"], name="db", options=["--user=nobody"])
    wait_until(lambda: survivor.services("db", 6432), survivor.describe)
    assert query() == "primary"
    doomed.cut()
    wait_until(lambda: members(survivor, "failed"), survivor.describe)
    start_postgres(survivor, "standby")
    query()  # it takes the pool's dead connection, and must end
    assert query() == "standby"
