"""Starts a server with Testcontainers, and prints its page."""

import os
import urllib.request

from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HttpWaitStrategy

server = DockerContainer(os.environ["BOX"], command="httpd -f -h /www").with_exposed_ports(80)
with server.waiting_for(HttpWaitStrategy(80)):
    url = f"http://{server.get_container_host_ip()}:{server.get_exposed_port(80)}/"
    print(urllib.request.urlopen(url).read().decode().strip())
