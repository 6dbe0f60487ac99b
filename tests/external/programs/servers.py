"""Starts nginx for the tests of real programs."""

import os
from pathlib import Path

from support.needs import need
from support.switch import Switch

Argv = list[str | os.PathLike[str]]
_NGINX = """
worker_processes 2;
pid {work}/nginx.pid;
error_log stderr;
events {{ worker_connections 256; }}
http {{
  access_log {work}/access.log;
  client_body_temp_path {work}/body;
  proxy_temp_path {work}/proxy;
  fastcgi_temp_path {work}/fastcgi;
  uwsgi_temp_path {work}/uwsgi;
  scgi_temp_path {work}/scgi;
  sendfile on;
  server {{
    listen 80;
    listen [::]:80;
    root {site};
    location = /worker {{ return 200 "$pid $remote_addr\\n"; }}
  }}
}}
"""


def nginx(switch: Switch, site: Path) -> Argv:
    config = switch.work / "nginx.conf"
    config.write_text(_NGINX.format(work=switch.work, site=site))
    # -e: before it has read its configuration it would open /var/log/nginx/error.log.
    return [need("nginx"), "-e", "stderr", "-c", config, "-g", "daemon off;"]
