"""The `settings` request, with which `up` compares its options with those of the running switch."""

from __future__ import annotations

import logging
import os
from dataclasses import replace

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.switch import membership
from appswitch.switch.settings import Settings
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import Context
from appswitch.switch.supervisor.control import Client


def handle(context: Context, cluster: Cluster, client: Client, message: wire.Message) -> None:
    """Reply with the effective values and the saved options. With `options`, save those first. Raises SwitchError."""
    kept = context.keeper.kept
    if "options" in message:
        if client.uid not in (0, os.geteuid()):
            raise SwitchError("only the switch's owner and root can change its settings")
        try:
            options = membership.saved_options(message["options"])
        except (TypeError, ValueError):
            raise SwitchError("the request is malformed: use `appswitch` of the same version") from None
        context.keeper.put("settings", kept["settings"].document | {"options": options})
        cluster.save_host_state()
    document = kept["settings"].document
    metrics = kept["metrics"].document["address"] if "metrics" in kept else ""
    settings = replace(Settings.of(document).with_actual_socket(), metrics=metrics)
    result = {
        "values": settings.by_option(logging.getLevelName(document["level"]).lower()),
        "options": document.get("options"),  # None if an older version has started the switch
        "cluster": cluster.summary(),
    }
    context.control.reply(client, {"ok": True, "result": result})
