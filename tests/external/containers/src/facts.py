"""facts.py api|database|any BUNDLE ID PID [ADDRESS/PREFIX]...: print what the runtime would learn of a container."""

import dataclasses
import json
import sys
from pathlib import Path

from appswitch.features.containers.engines import bolt, detection, docker
from appswitch.features.containers.engines import networks as engine_networks
from appswitch.model.containers.container import Attachment

source, bundle, container, pid, *addresses = sys.argv[1:]
if source == "api":
    del bolt.read
elif source == "database":
    docker.SOCKET = "/run/absent.sock"
facts = detection.facts(container, Path(bundle), json.loads(Path(bundle, "config.json").read_bytes()))
found = [Attachment(address, int(prefix)) for address, prefix in (each.split("/") for each in addresses)]
networks = sorted(each[2:] for each in engine_networks.describe(facts, int(pid), found))
print(json.dumps(dataclasses.asdict(facts) | {"networks": networks}))
