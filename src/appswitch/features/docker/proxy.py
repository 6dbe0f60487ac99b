"""Serves the clients of a copy's socket, each in a thread of its own, as the table in `endpoints.py` says."""

import itertools
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Collection
from contextlib import ExitStack
from functools import partial

import h11

from appswitch.features.docker import endpoints, filters, references, replies, shapes, subnets
from appswitch.features.docker.creation import Creation, field
from appswitch.features.docker.endpoints import ApiCall, ProxyAction
from appswitch.features.docker.engine import DockerEngine, EngineReply
from appswitch.features.docker.events import EventSelection
from appswitch.features.docker.exchange import JSON_HEADERS, Exchange, end_connection
from appswitch.features.docker.gateway_routes import GatewayRoute
from appswitch.features.docker.images.routes import ImageRequest, with_real_repository
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.names import (
    CONTAINERS,
    NETWORKS,
    OWN_LABELS,
    PROJECT_LABEL,
    VOLUMES,
    Names,
    labels_of,
    name_of,
)
from appswitch.features.docker.new_volumes import CreationTurns, NewVolumes
from appswitch.features.docker.prunes import Pruning
from appswitch.features.docker.references import ABSENT, Referent
from appswitch.features.docker.seeding.progress import SeedingProgress
from appswitch.features.docker.seeding.seeder import Seeder
from appswitch.features.docker.settings import DockerError, DockerSettings, Document
from appswitch.features.docker.tracker import RecentStart, Tracker

#: The kind of object that each filter of `docker ps` names.
_FILTERED_KINDS = {"before": CONTAINERS, "since": CONTAINERS, "volume": VOLUMES, "network": NETWORKS}


class Proxy:
    """The proxy of one copy. `opened` has the machine's ports of its URLs.

    `warn` takes a part's key and a text, and `note` has a client's pid between them.
    """

    def __init__(
        self,
        settings: DockerSettings,
        tracker: Tracker,
        opened: Collection[int],
        warn: Callable[[str, str], None],
        note: Callable[[str, int, str], None] = lambda part, pid, text: None,
    ) -> None:
        self.settings = settings
        self.tracker = tracker
        self.opened = opened
        self.warn = warn
        self.note = note
        self.creations = CreationTurns()
        self.seeder = Seeder(settings)

    def serve(self, sock: socket.socket, part: str) -> None:
        """Answer a client, which belongs to the part with this key or to none, and close its socket."""
        with sock:
            try:
                exchange: Exchange | None = Exchange(sock)
                while exchange and (head := exchange.read_head()):
                    self._answer(exchange, part, *head)
                    exchange = exchange.following()
            except OSError, h11.ProtocolError:
                pass  # the client has left, or does not speak HTTP
            finally:
                end_connection(sock)

    def _answer(self, exchange: Exchange, part: str, method: str, target: str) -> None:
        try:
            _Request(self, exchange, part).handle(method, target)
        except DockerError as error:
            exchange.fail(DockerError(_shown_message(Names.of(self.settings), str(error)), error.status))
        except OSError, h11.ProtocolError:
            raise
        except Exception as error:
            problem = f"AppSwitch's Docker proxy failed unexpectedly ({error!r})"
            exchange.fail(DockerError(f"{problem}: please report this, with the output of `appswitch app logs`", 500))
            raise


class _Request:
    """Handles one request. The methods raise DockerError."""

    def __init__(self, proxy: Proxy, exchange: Exchange, part: str) -> None:
        self._proxy = proxy
        self._exchange = exchange
        self._part = part
        self._engine = DockerEngine(proxy.settings.engine)
        self._names = Names.of(proxy.settings)
        self._images = ImageRequest(exchange, self._engine, proxy.settings.owner)
        self._warnings: list[str] = []
        #: The volumes that the request has named, and that are another copy's.
        self._taken_volumes: list[str] = []
        #: Whether the request creates the volumes that it names, and the seeder says what they start with.
        self._is_seeding = False

    def handle(self, method: str, target: str) -> None:
        call = ApiCall.parse(method, target)
        action, reference = endpoints.find(call)
        if self._images.handle(call, self.find):
            return
        if call.kind == NETWORKS and call.method != "GET":
            self._proxy.tracker.release_networks()
        if action is ProxyAction.WAIT and (start := self._proxy.tracker.recent_start(reference)):
            self._wait(call, start)
            return
        if action is ProxyAction.UNKNOWN and self._names.is_separate:
            raise endpoints.unknown(call)
        found: Document = {}
        if reference:
            referent = self._resolve(call.kind, reference)
            # What follows the kind in an unknown call may be no name at all, but a verb for all objects.
            is_verb = action is ProxyAction.UNKNOWN and not referent.found
            call = call.with_object(reference, ABSENT + reference if is_verb else referent.spelling)
            target = call.target
            if referent.found is None and action is not ProxyAction.CONNECT:
                action = ProxyAction.PASS
            # The engine may connect a container to a network that it does not have yet, such as a swarm's.
            found = referent.found or {"Name": referent.spelling}
        match action:
            case ProxyAction.PASS | ProxyAction.WAIT | ProxyAction.UNKNOWN:
                self._relay(target)
            case ProxyAction.PODMAN:
                if self._engine.request(ApiCall("GET", "", ("libpod", "_ping"))).status != 404:
                    raise DockerError("Podman's own API cannot be separated by copy: use the `docker` command", 501)
                self._relay(target)
            case ProxyAction.LIST:
                self._list(call)
            case ProxyAction.INSPECT:
                self._inspect(call)
            case ProxyAction.CREATE:
                self._create(call)
            case ProxyAction.PRUNE:
                self._prune(call)
            case ProxyAction.START:
                self._start(call, found)
            case ProxyAction.USE:
                self._proxy.tracker.use([found], self._part)
                self._relay(target)
            case ProxyAction.STATISTICS:
                self._stream(call, lambda sample: replies.show_statistics(sample, self._names))
            case ProxyAction.RENAME:
                self._relay(self._with_new_name(call).target)
            case ProxyAction.CONNECT:
                self._connect(call, found)
            case ProxyAction.COMMIT:
                self._commit(call)
            case ProxyAction.EVENTS:
                self._events(call)
            case ProxyAction.USAGE:
                reply = self._engine.request(call)
                replies.show_usage(usage := reply.json(), self._names)
                self._exchange.reply(reply, usage)

    # lookups ----------------------------------------------------------------------------------------

    def find(self, kind: str, reference: str) -> Document | None:
        """Inspect the object that a client means by a name or an ID, if the copy may use it."""
        return self._resolve(kind, reference).found

    def spelling(self, kind: str, reference: str) -> str:
        return self._resolve(kind, reference).spelling

    def _resolve(self, kind: str, reference: str) -> Referent:
        referent = references.resolve(self._engine, self._names, kind, reference)
        if kind == VOLUMES and referent.is_taken:
            self._taken_volumes.append(reference)
        hidden = referent.hidden
        if (
            hidden
            and kind != CONTAINERS
            and not (kind == VOLUMES and self._is_seeding)
            and not self._names.owner_of(hidden)
            and PROJECT_LABEL not in labels_of(hidden)
        ):
            noun = kind.removesuffix("s")
            self._warn(
                f"the machine's {noun} {reference} is not this copy's, which needs its own: if it is external to "
                f"Compose, run `appswitch app run -- docker {noun} create {reference}`"
            )
        return referent

    def _with_new_name(self, call: ApiCall) -> ApiCall:
        return call.with_parameter("name", references.new_name(self._engine, self._names, CONTAINERS, call.get("name")))

    def image(self, reference: str) -> Document | None:
        return self._engine.inspect("images", reference)

    def real_path(self, path: str) -> str:
        return os.path.realpath(path)

    def choose_port(self, candidates: range) -> int:
        return self._proxy.tracker.choose_port(candidates)

    def route_on(self, network: Document) -> GatewayRoute | None:
        return self._proxy.tracker.gateways.route_on(network)

    def is_engine_local(self) -> bool:
        return self._proxy.tracker.gateways.is_engine_local()

    def _warn(self, text: str) -> None:
        self._warnings.append(text)
        self._proxy.warn(self._part, text)

    # actions ----------------------------------------------------------------------------------------

    def _relay(self, target: str) -> None:
        self._exchange.relay(self._engine, target, partial(_shown_message, self._names))

    def _inspect(self, call: ApiCall) -> None:
        reply = self._engine.request(call)
        document = reply.json()
        if call.kind == NETWORKS and document.get("Containers") and not self._names.owner_of(document):
            # All copies have containers on the default bridge.
            for row in self._engine.list(CONTAINERS):
                if not self._names.may_use(self._names.owner_of(row)):
                    document["Containers"].pop(row["Id"], None)
        self._exchange.reply(reply, replies.show(call.kind, document, self._names))

    def _list(self, call: ApiCall) -> None:
        kind, names = call.kind, self._names
        given = filters.parse(call.get("filters"))
        is_selected = filters.has_project(given) or (kind == NETWORKS and "name" in given)
        patterns = given.pop("name", []) if names.is_separate else []
        by_port = filters.take_ports(given) if kind == CONTAINERS else {}
        real = filters.with_private_tags(filters.with_real_project(given, names), "ancestor", names)
        for key in real.keys() & _FILTERED_KINDS if kind == CONTAINERS else ():
            real[key] = [self._filtered_name(_FILTERED_KINDS[key], each) for each in real[key]]
        limit = int(text) if (text := call.get("limit")).isascii() and text.isdigit() and text[9:] == "" else 0
        if limit:  # the engine would count the other copies' containers too
            call = call.with_parameter("limit", "").with_parameter("all", "1")
        reply = self._engine.request(call.with_parameter("filters", filters.encode(real)))
        document = reply.json()
        rows = (document["Volumes"] if kind == VOLUMES else document) or []
        rows = [row for row in rows if replies.is_listed(kind, row, names, is_selected=is_selected)]
        if kind == CONTAINERS and is_selected:
            self._proxy.tracker.use(rows, self._part, is_listing=True)
        rows = [replies.show(kind, row, names) for row in rows]
        rows = [row for row in rows if filters.matches_name(patterns, kind, name_of(row))]
        rows = [row for row in rows if filters.matches_ports(by_port, row.get("Ports") or ())]
        self._exchange.reply(reply, document | {"Volumes": rows} if kind == VOLUMES else rows[: limit or None])

    def _filtered_name(self, kind: str, value: str) -> str:
        """Return the engine's form of a value of a filter of `docker ps`."""
        if kind == VOLUMES and value.startswith("/"):  # it is the path of a mount
            return value
        referent = self._resolve(kind, value)
        if referent.found:
            return name_of(referent.found)
        return referent.spelling if kind == CONTAINERS else value

    def _create(self, call: ApiCall) -> None:
        body, creation = self._exchange.read_body(), Creation(self._proxy.settings, self)
        shapes.check(body, shapes.CREATIONS[call.kind])
        self._is_seeding = self._proxy.seeder.has_source()
        with NewVolumes(self._engine, self._proxy.creations) as new_volumes, ExitStack() as stack:
            call = self._rewrite_creation(call, body, creation)
            client = SeedingProgress(self._exchange, partial(self._proxy.note, self._part))
            if call.kind == VOLUMES:
                self._proxy.seeder.expect(body, client)
            seeded = self._proxy.seeder.seed(creation.mounted_volumes, client)  # these are never taken back
            new_volumes.add([each for each in creation.new_volumes if each["Name"] not in seeded])
            for network in subnets.placeholders(body["Labels"], self._names) if call.kind == NETWORKS else ():
                if self._engine.request(call, network).is_ok:  # otherwise another network has the subnet
                    stack.callback(self._engine.request, ApiCall("DELETE", "", (NETWORKS, network["Name"])))
            reply = self._engine.request(call, body)
            document = reply.json()
        for warning in creation.warnings:
            self._warn(warning)
        if call.kind == VOLUMES:
            replies.show(VOLUMES, document, self._names)
        elif call.kind == CONTAINERS:
            own = [f"appswitch: {text}" for text in dict.fromkeys(self._warnings)]
            document["Warnings"] = [*map(self._names.shown_text, document.get("Warnings") or ()), *own]
            self._proxy.tracker.use([{"Id": document["Id"]}], "")
        self._exchange.reply(reply, document)

    def _rewrite_creation(self, call: ApiCall, body: Document, creation: Creation) -> ApiCall:
        """Rewrite the body in place, and return the call for the engine."""
        if call.kind == CONTAINERS:
            self._images.for_container(body, self._warn)
            creation.container(body, call.get("name"), self._proxy.opened)
            call = self._with_new_name(call)
        else:
            name = field(body, "Name") or ""
            if call.kind == VOLUMES:
                creation.volume(body)
            else:
                creation.network(body)
            body["Name"] = references.new_name(self._engine, self._names, call.kind, name)
            if call.kind == VOLUMES and not self._names.is_separate:
                self._resolve(VOLUMES, name)
        if self._taken_volumes:  # the engine would use the volume that has the name
            raise DockerError(f"the volume {self._taken_volumes[0]} belongs to another copy: choose another name", 409)
        return call

    def _prune(self, call: ApiCall) -> None:
        pruning = Pruning(self._engine, self._names, call)
        messages = pruning.messages()
        first = next(messages)
        if pruning.is_streamed:
            self._exchange.stream(pruning.headers, itertools.chain([first], messages))
        else:
            deque(messages, maxlen=0)
            self._exchange.reply(EngineReply(200, pruning.headers, b""), pruning.report)

    def _start(self, call: ApiCall, container: Document) -> None:
        body = self._exchange.read_body()
        reply = self._proxy.tracker.start(container, self._part, lambda: self._engine.request(call, body or None))
        self._reply_or_raise(reply)

    def _connect(self, call: ApiCall, network: Document) -> None:
        body = self._exchange.read_body()
        shapes.check(body, shapes.CONNECTION)
        container = self._resolve(CONTAINERS, field(body, "Container") or "")
        if container.found:
            Creation(self._proxy.settings, self).connection(body, network, connects=call.pieces[-1] == "connect")
        # With `Force`, the engine also disconnects the endpoint that a container has left behind.
        body["Container"] = container.spelling
        self._reply_or_raise(self._engine.request(call, body))

    def _reply_or_raise(self, reply: EngineReply) -> None:
        if reply.status >= 400:
            reply.raise_if_failed()
        self._exchange.reply(reply)

    def _commit(self, call: ApiCall) -> None:
        call = call.with_parameter("container", self.spelling(CONTAINERS, call.get("container")))
        change = "LABEL " + " ".join(f'{label}=""' for label in OWN_LABELS)
        call = with_real_repository(call, ImageTags(self._names.owner))
        self._relay(call._replace(query=(*call.query, ("changes", change))).target)

    def _events(self, call: ApiCall) -> None:
        real = filters.for_events(filters.parse(call.get("filters")), self._names)
        call = call.with_parameter("filters", filters.encode(real))
        self._stream(call, EventSelection(self._engine, self._names).show)

    def _wait(self, call: ApiCall, start: RecentStart) -> None:
        """Wait for a container that removes itself. If it has done so during our delay, its event has the exit code."""
        try:
            self._stream(call, lambda result: result)
        except DockerError as error:
            if error.status != 404:
                raise
            selection = filters.encode({"container": [start.id], "event": ["die"]})
            query = (("since", str(int(start.time))), ("until", f"{time.time():.6f}"), ("filters", selection))
            with self._engine.open(ApiCall("GET", "", ("events",), query)) as stream:
                events = list(stream.documents()) if stream.status == 200 else []
            if not events:
                raise
            result = {"StatusCode": int(events[-1]["Actor"]["Attributes"]["exitCode"])}
            self._exchange.reply(EngineReply(200, JSON_HEADERS, b""), result)

    def _stream(self, call: ApiCall, show: Callable[[Document], Document | None]) -> None:
        """Send the objects of the engine's reply as they arrive, except those for which `show` returns None."""
        with self._engine.open(call) as stream:
            if stream.status != 200:
                stream.whole().raise_if_failed()
            self._exchange.stream(stream.headers, filter(None, map(show, stream.documents())), stream.sock)


def _shown_message(names: Names, message: str) -> str:
    return names.shown_text(message).replace(ABSENT, "")
