"""The `settings` request, with which `up` compares its options with those of the running switch."""

from __future__ import annotations

import logging
import os

from appswitch.control.errors import SwitchError
from appswitch.control.requests import SyncSettings
from appswitch.switch import membership
from appswitch.switch.settings.effective import Settings, actual_socket
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import Context
from appswitch.switch.supervisor.control import Client


def handle(context: Context, cluster: Cluster, client: Client, request: SyncSettings) -> None:
    """Reply with the effective values and the saved options. With `options`, save those first. Raises SwitchError."""
    kept = context.keeper.kept
    if request.options is not None:
        if client.uid not in (0, os.geteuid()):
            raise SwitchError("only the switch's owner and root can change its settings")
        options = membership.saved_options(request.options)
        context.keeper.put("settings", kept["settings"].document | {"options": options})
        cluster.save_host_state()
    document = kept["settings"].document
    settings = Settings.of(document).with_value(Settings.log_level, logging.getLevelName(document["level"]).lower())
    if "metrics" in kept:
        settings = settings.with_value(Settings.metrics, kept["metrics"].document["address"])
    result = {
        "values": settings.comparable() | actual_socket(context.run_dir),
        "options": document.get("options"),  # None if an older version has started the switch
        "cluster": cluster.summary(),
    }
    context.control.reply(client, {"ok": True, "result": result})
