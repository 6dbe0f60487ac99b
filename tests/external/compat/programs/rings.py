"""PostgreSQL 18 and fio, which read and write files through rings (`--io-uring`)."""

import json

from ..program import Program
from ..scene import Scene

POSTGRESQL_18 = Program("PostgreSQL 18", "conda:postgresql")
FIO = Program("fio", "deb:fio")
OPTIONS = ["--io-uring"]
USER = "daemon"


@POSTGRESQL_18.case("io_method=io_uring, with a table that is larger than its buffers")
def postgresql(scene: Scene) -> None:
    programs, data = scene.tools / "conda/bin", scene.work / "data"
    scene.client(
        [programs / "initdb", "-D", data, "-U", "postgres", "-A", "trust", "--no-sync"], user=USER, at="servers"
    )
    with (data / "pg_hba.conf").open("a") as rules:
        rules.write("host all all all trust\n")
    settings = {"listen_addresses": "*", "unix_socket_directories": "", "fsync": "off"}
    settings |= {"io_method": "io_uring", "shared_buffers": "1MB"}
    command = [programs / "postgres", "-D", data, *(f"-c{key}={value}" for key, value in settings.items())]
    server = scene.server("db", command, 5432, user=USER, options=OPTIONS)
    server.wait_output("ready to accept connections")
    client = [programs / "psql", "-h", "db", "-U", "postgres", "-XAt", "-v", "ON_ERROR_STOP=1", "-c"]
    scene.client([*client, "create table numbers as select generate_series(1, 200000) n"])
    assert scene.client([*client, "show io_method"]).strip() == "io_uring"
    assert int(scene.client([*client, "select sum(n) from numbers"])) == sum(range(200_001))
    scene.stop(server)


@FIO.case("the io_uring engine in four jobs, also with registered buffers and files, from a remote client")
def fio(scene: Scene) -> None:
    server = scene.server("disk", ["fio", "--server"], 8765, options=OPTIONS)
    for more in ("", "fixedbufs\nregisterfiles"):
        settings = f"ioengine=io_uring\ndirectory={scene.work}\nrw=randwrite\nsize=2M\niodepth=16\nverify=crc32c"
        job = scene.write("job.fio", f"[rings]\n{settings}\nnumjobs=4\n{more}\n")
        output = scene.client(["fio", "--output-format=json", "--client=disk", job])
        jobs = [row for row in json.loads(output[output.index("{") :])["client_stats"] if row["jobname"] == "rings"]
        assert [(row["error"], row["read"]["io_bytes"]) for row in jobs] == [(0, 2 << 20)] * 4, output
    server.kill()
