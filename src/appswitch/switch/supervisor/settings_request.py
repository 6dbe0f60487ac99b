"""The `settings` request, with which `up` compares its options with those of the running switch."""

from __future__ import annotations

import logging
import os

from appswitch.control.errors import SwitchError
from appswitch.control.requests import SyncSettings
from appswitch.switch import membership
from appswitch.switch.settings.effective import Settings, actual_socket
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient


def handle(context: SupervisorContext, cluster: Cluster, client: ControlClient, request: SyncSettings) -> None:
    """Reply with the effective values and the saved options. With `options`, save those first. Raises SwitchError."""
    stored = context.keeper.stored
    if request.options is not None:
        if client.uid not in (0, os.geteuid()):
            raise SwitchError("only the switch's owner and root can change its settings")
        options = membership.saved_options(request.options)
        context.keeper.put("settings", stored["settings"].document | {"options": options})
        cluster.save_host_state()
    document = stored["settings"].document
    settings = Settings.of(document).with_value(Settings.log_level, logging.getLevelName(document["level"]).lower())
    if "metrics" in stored:
        settings = settings.with_value(Settings.metrics, stored["metrics"].document["address"])
    result = {
        "values": settings.comparable() | actual_socket(context.run_dir),
        "options": document.get("options"),  # None if an older version has started the switch
        "cluster": cluster.summary(),
    }
    context.control.reply(client, {"ok": True, "result": result})
