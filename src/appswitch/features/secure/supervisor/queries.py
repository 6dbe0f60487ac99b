"""Attaches the queries about a secure cluster to the supervisor."""

from appswitch.control import requests
from appswitch.switch.queries.view import View
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import SupervisorExtension
lazy from appswitch.features.secure.supervisor import trust_query


class TrustQueries(SupervisorExtension):
    """Answers which certificates and tokens the cluster has."""

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        dispatcher.forked(requests.GetTrustStatus, lambda view, _: _trust_status(view, membership_path))
        dispatcher.measure_before(requests.GetTrustStatus)


def _trust_status(view: View, membership_path: str) -> object:

    return trust_query.status(view.run_dir, membership_path, view.cluster, view.health)
