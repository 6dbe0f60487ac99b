"""Real servers in the outside namespace of an `Internet`. They listen at all its addresses."""

import io
import json
import socket
import subprocess
import tarfile
import zipfile
from pathlib import Path

from support.modes import MYSELF
from support.needs import need
from support.program import wait_until
from support.switch import Switch

#: Where the package indexes send their clients for the files.
FILES = "files.cdn.test"
_SSHD_CONFIG = """
HostKey {work}/host
AuthorizedKeysFile {work}/key.pub
ForceCommand git -c safe.directory='*' upload-pack {work}/origin
StrictModes no
PasswordAuthentication no
PidFile none
UsePAM no
PermitRootLogin yes
"""


def start(internet, go_http):
    """Serve HTTP (with indexes for pip and npm), git over ssh, and PostgreSQL, until the first host closes."""
    host = internet[0]
    work, user = host.work, host.mode.program_owner

    def serve(label, argv, person):
        words = [*internet.outside.enter(person), *map(str, argv)]
        host.programs.append(Switch.start(host, words, label, MYSELF))

    def run(*argv, person=user):
        subprocess.run(
            argv, cwd=work, env=host.environment(), check=True, capture_output=True, **person.popen_arguments()
        )

    _write_site(work / "site")
    serve("http", [go_http, "serve", ":80", work / "site"], MYSELF)

    run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", "key")
    run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", "host", person=MYSELF)
    run(need("git"), "init", "origin", person=MYSELF)
    author = "-c", "user.name=a", "-c", "user.email=a@a.test"
    run(need("git"), "-C", "origin", *author, "commit", "--allow-empty", "-m", "hello", person=MYSELF)
    (work / "sshd.conf").write_text(_SSHD_CONFIG.format(work=work))
    sshd = f"mount -t tmpfs tmpfs /run && mkdir /run/sshd && exec {need('sshd')} -De -f {work}/sshd.conf"
    serve("sshd", [need("unshare"), "--mount", "sh", "-c", sshd], MYSELF)

    need("pg_ctlcluster")
    binaries = max(Path("/usr/lib/postgresql").glob("*/bin"))
    run(binaries / "initdb", "-D", "data", "-U", "postgres", "-A", "trust", "--no-sync")
    (work / "data/pg_hba.conf").write_text("host all all all trust\n")
    serve("postgres", [binaries / "postgres", "-D", work / "data", "-h", "*", "-k", ""], user)

    def is_ready():
        with internet.outside.call(socket.socket) as http, internet.outside.call(socket.socket) as ssh:
            listening = not http.connect_ex(("127.0.0.1", 80)) and not ssh.connect_ex(("127.0.0.1", 22))
        return listening and "ready to accept" in host.programs[-1].errors()

    wait_until(is_ready, host.describe)


def _write_site(site):
    (site / "simple/tiny").mkdir(parents=True)
    (site / "hello").write_text("hello\n")
    wheel = "tiny-1.0-py3-none-any.whl"
    (site / "simple/tiny/index.html").write_text(f'<!DOCTYPE html><a href="http://{FILES}/{wheel}">{wheel}</a>')
    with zipfile.ZipFile(site / wheel, "w") as archive:
        archive.writestr("tiny.py", "print('hello')\n")
        archive.writestr("tiny-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1.0\n")
        archive.writestr("tiny-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr("tiny-1.0.dist-info/RECORD", "")
    package = {"name": "tiny", "version": "1.0.0", "description": "hello"}
    version = package | {"dist": {"tarball": f"http://{FILES}/tiny.tgz"}}
    document = {"name": "tiny", "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": version}}
    (site / "tiny").write_text(json.dumps(document))
    with tarfile.open(site / "tiny.tgz", "w:gz") as archive:
        member, content = tarfile.TarInfo("package/package.json"), json.dumps(package).encode()
        member.size = len(content)
        archive.addfile(member, io.BytesIO(content))
