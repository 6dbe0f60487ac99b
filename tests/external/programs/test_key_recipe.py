"""The sandbox guide's recipe lets an agent call a service with an API key that it cannot read."""

import re
import ssl
import subprocess
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from external.programs.pages import ROOT
from support import modes, needs
from support.internet import Internet
from support.needs import need

pytestmark = [pytest.mark.extended, pytest.mark.skipif(modes.MYSELF.uid != 0, reason="hosts need root")]

SECTION = (ROOT / "docs/guides/sandbox.md").read_text().partition("### Keep an API key")[2].partition("\n## ")[0]
CONFIGURATION, COMMANDS = re.findall(r"^```\w+\n(.*?)^```", SECTION, re.MULTILINE | re.DOTALL)
NAME, ADDRESS = "api.example.com", "192.0.2.7"
AGENT = f"""#!/bin/sh
curl -s "$BASE_URL/v1"; echo
cat ~/keys/nginx.conf 2>/dev/null || echo "no file"
curl -sk https://{NAME}/ || echo "no other way"
"""


class Service(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%r" % (self.headers["Authorization"] == "Bearer YOUR-KEY" and self.headers["Host"] == NAME))

    def log_message(self, *_):
        pass


@contextmanager
def serving(internet, folder):
    """Serve NAME over TLS, and yield the file of its certificate."""
    certificate, key = folder / "service.crt", folder / "service.key"
    request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={NAME}".split()
    subprocess.run([need("openssl"), *request, "-out", certificate, "-keyout", key], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    internet.records[NAME] = [ADDRESS]
    internet.add_address(ADDRESS)
    with internet.outside.call(lambda: HTTPServer((ADDRESS, 443), Service)) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        try:
            yield certificate
        finally:
            server.shutdown()


def test_the_agent_reaches_the_service_only_through_nginx(appswitch_command):
    need("nginx")
    need("curl")
    needs.sandboxes()
    with closing(Internet(appswitch_command, mode=modes.MODES[1])) as internet:
        [host], user = internet, modes.ORDINARY
        home = host.base / "home"
        for folder in (home, home / "keys", home / "project"):
            folder.mkdir()
            user.give(folder)
        (home / "project/agent").write_text(AGENT)
        (home / "project/agent").chmod(0o755)
        host.up()
        with serving(internet, host.base) as certificate:
            trusted = CONFIGURATION.replace("/etc/ssl/certs/ca-certificates.crt", str(certificate))
            (home / "keys/nginx.conf").write_text(trusted)
            script = f"cd ~/project\n{COMMANDS}appswitch stop keys >&2"
            env = {"HOME": str(home), "PATH": f"{appswitch_command(user).parent}:{needs.PATH}"}
            shell = host.start(["bash", "-ec", script], "reader", user, env)
            assert shell.wait() == 0, shell
        assert shell.output().splitlines() == ["True", "no file", "no other way"]
