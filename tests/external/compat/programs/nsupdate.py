"""nsupdate changes a zone of a named that is not under AppSwitch, with signed updates to its port 53."""

from ..program import Program
from ..scene import Scene
from .dig import ZONE

NSUPDATE = Program("nsupdate", "deb:bind9-dnsutils")

KEY = 'key "updates" { algorithm hmac-sha256; secret "b25seSBmb3IgdGhpcyB0ZXN0"; };\n'
CONF = """
options { directory "$work"; listen-on-v6 { none; }; pid-file none; recursion no; notify no; session-keyfile none;
          dnssec-validation no; };
controls { };
zone "big.example" { type primary; file "zone"; allow-update { key "updates"; }; };
"""


@NSUPDATE.case("signed updates over UDP and TCP to BIND outside, and dig, with `--direct-dns`", "deb:bind9", udp=True)
def update(scene: Scene) -> None:
    scene.write("zone", ZONE)
    key = scene.write("key", KEY)
    server, address = scene.outside_server(["named", "-g", "-n", "2", "-c", scene.write("named.conf", KEY + CONF)])
    server.wait_output("all zones loaded")
    for protocol, update_options, dig_option in (("udp", [], "+notcp"), ("tcp", ["-v"], "+tcp")):
        name = f"{protocol}.big.example"
        commands = scene.write("commands", f"server {address}\nupdate add {name} 60 TXT {protocol}\nsend\n")
        scene.client(["nsupdate", "-k", key, *update_options, commands], options=["--direct-dns"])
        answer = scene.client(["dig", "+short", dig_option, f"@{address}", name, "TXT"], options=["--direct-dns"])
        assert answer == f'"{protocol}"\n', f"dig printed {answer!r}"
    scene.stop(server)
