"""Handles the requests about images, builds and BuildKit."""

from collections.abc import Callable, Iterator
from functools import partial

from appswitch.features.docker import filters
from appswitch.features.docker.creation import field
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine, EngineReply
from appswitch.features.docker.exchange import JSON_HEADERS, Exchange
from appswitch.features.docker.images import archives, builds, removal, transfer, views
from appswitch.features.docker.images.bases import hidden_advice
from appswitch.features.docker.images.catalog import IMAGES, ImageCatalog
from appswitch.features.docker.images.tags import ImageTags, familiar, is_private, repository_of
from appswitch.features.docker.settings import DockerError, Document
lazy from appswitch.features.docker.buildkit import connections

_OK = EngineReply(200, JSON_HEADERS, b"")


class ImageRequest:
    """Handles one request of a copy's client. The methods raise DockerError."""

    def __init__(self, exchange: Exchange, engine: DockerEngine, owner: str) -> None:
        self._exchange = exchange
        self._engine = engine
        self._tags = ImageTags(owner)
        agent = next((value for key, value in exchange.headers if key.lower() == b"user-agent"), b"")
        self._catalog = ImageCatalog(engine, self._tags, agent.decode(errors="replace"))

    def handle(self, call: ApiCall, find: builds.Find) -> bool:
        """Answer a request, unless it is one that may pass unchanged. Return whether it is answered."""
        action = self._action_of_any_copy(call)
        if action is None and self._tags.is_separate:
            action = self._action_of_separate_copy(call, find)
        if action is not None:
            action(call)
        return action is not None

    def for_container(self, body: Document, warn: Callable[[str], None]) -> None:
        """Give a new container the engine's names of its image, and of those that it mounts."""
        body["Image"] = self._used_name(field(body, "Image") or "", warn)
        for mount in field(field(body, "HostConfig") or {}, "Mounts") or ():
            if field(mount, "Type") == "image":
                mount["Source"] = self._used_name(field(mount, "Source") or "", warn)

    def _used_name(self, reference: str, warn: Callable[[str], None]) -> str:
        found = self._catalog.find(reference)
        if self._tags.is_separate and views.is_built(found.image) and not (is_private(found.name) or found.is_by_id):
            warn(f"the image {reference} was built outside this copy: build it in this copy to run this copy's code")
        return found.name

    def _action_of_any_copy(self, call: ApiCall) -> Callable[[ApiCall], None] | None:
        match call.method, call.pieces:
            case "PRI", ("*",):
                return lambda _: connections.serve_directly(self._exchange, self._catalog)
            case "GET", ("images", "json"):
                return self._list
            case "GET", ("images", *name, "json" | "history"):
                return partial(self._describe, "/".join(name)) if name else None
            case "DELETE", ("images", _, *_):
                return self._remove
            case "POST", ("images", "prune"):
                given = filters.parse(call.get("filters"))
                return None if removal.is_plain_prune(self._catalog, given) else self._prune
        return None

    def _action_of_separate_copy(self, call: ApiCall, find: builds.Find) -> Callable[[ApiCall], None] | None:
        match call.method, call.pieces:
            case "POST", ("build",):
                return lambda call: builds.ImageBuild(self._exchange, self._catalog, call).run(find)
            case "POST", ("grpc",):
                return lambda _: connections.serve_upgraded(self._exchange, self._catalog)
            case "POST", ("images", "create"):
                return self._pull if call.get("fromImage") else self._import
            case "POST", ("images", "load"):
                return self._load
            case "GET", ("images", *name, "get"):
                return partial(self._save, ["/".join(name)] if name else [])
            case "POST", ("images", *name, "tag") if name:
                return partial(self._tag, "/".join(name))
            case "POST", ("images", *name, "push") if name:
                return partial(self._push, "/".join(name))
            case "GET", ("images", *name, "attestations") if name:
                return lambda call: self._relay(_about(call, self._catalog.find("/".join(name)).name))
        return None

    # any copy ---------------------------------------------------------------------------------------

    def _list(self, call: ApiCall) -> None:
        given = filters.parse(call.get("filters"))
        if self._tags.is_separate:
            if pattern := call.get("filter"):  # versions of the API before 1.41 have this parameter
                given.setdefault("reference", []).append(pattern)
            for key in given.keys() & {"before", "since"}:
                given[key] = [self._catalog.find(each).name for each in given[key]]
            if patterns := given.get("reference"):
                given["reference"] = [*patterns, *map(self._tags.real, patterns)]
            call = call.with_parameter("filter", "").with_parameter("filters", filters.encode(given))
        reply = self._engine.request(call)
        view = views.ImageView(self._tags, self._catalog.own_tags())
        self._exchange.reply(reply, view.listing(reply.json() or ()))

    def _describe(self, reference: str, call: ApiCall) -> None:
        reply = self._engine.request(_about(call, self._catalog.find(reference).name))
        if call.pieces[-1] == "json":
            image = reply.json()
            self._exchange.reply(reply, self._catalog.view_of(views.tags_of(image)).image(image))
        else:
            steps = reply.json() or []
            view = self._catalog.view_of(tag for step in steps for tag in step.get("Tags") or ())
            self._exchange.reply(reply, view.history(steps))

    def _remove(self, call: ApiCall) -> None:
        self._exchange.reply(_OK, removal.remove(self._catalog, call, "/".join(call.pieces[1:])))

    def _prune(self, call: ApiCall) -> None:
        self._exchange.reply(removal.prune(self._catalog, call))

    # a separate copy --------------------------------------------------------------------------------

    def _tag(self, reference: str, call: ApiCall) -> None:
        source = self._catalog.find(reference, with_hidden=True).name
        self._relay(_about(with_real_repository(call, self._tags), source))

    def _import(self, call: ApiCall) -> None:
        self._report(with_real_repository(call, self._tags), self._exchange.body())

    def _load(self, call: ApiCall) -> None:
        self._report(call, archives.rewrite(self._exchange.body(), archives.renaming(self._tags.real)))

    def _save(self, references: list[str], call: ApiCall) -> None:
        references += [value for key, value in call.query if key == "names"]
        own = self._catalog.own_tags()
        names = [name for reference in references for name in self._saved_names(reference, own)]
        query = (*call.with_parameter("names", "").query, *(("names", name) for name in names))
        with transfer.forward(
            self._exchange, self._engine, call._replace(pieces=(IMAGES, "get"), query=query)
        ) as reply:
            chunks = reply.chunks()
            if any(map(is_private, names)):
                chunks = archives.rewrite(chunks, archives.renaming(self._tags.shown))
            self._exchange.stream_bytes(reply.headers, chunks, reply.sock)

    def _saved_names(self, reference: str, own: set[str]) -> list[str]:
        """Return the engine's names for an argument of `docker save`. A repository stands for all of its tags."""
        if familiar(reference) not in map(repository_of, own):
            return [self._catalog.find(reference).name]
        rows = self._engine.ask("GET", IMAGES, "json", filters=filters.encode({"reference": [familiar(reference)]}))
        shared = [tag for row in views.ImageView(self._tags, own).listing(rows or ()) for tag in views.tags_of(row)]
        return [self._tags.real(reference), *(tag for tag in shared if tag not in own)]

    def _push(self, reference: str, call: ApiCall) -> None:
        """Refuse to push a private tag. The engine pushes only under a tag that it has, which all copies would see."""
        name = f"{reference}:{call.get('tag')}" if call.get("tag") else reference
        own = [tag for tag in sorted(self._catalog.own_tags()) if familiar(name) in (tag, repository_of(tag))]
        for tag in own or [name]:
            found = self._catalog.find(tag)
            if own and found.image["Id"] != (self._engine.inspect(IMAGES, tag) or {}).get("Id"):
                short_id = found.image["Id"].removeprefix("sha256:")[:12]
                raise DockerError(
                    f"{tag} is private to this copy, and a push would give it to all copies: in a plain terminal, run "
                    f"`docker tag {short_id} {tag} && docker push {tag}`"
                )
        self._relay(call)

    def _pull(self, call: ApiCall) -> None:
        """Pull an image so that this copy sees it. A shared tag moves only if a pull has made it."""
        reference, tag = call.get("fromImage"), call.get("tag")
        name = f"{repository_of(reference)}:{tag}" if tag else familiar(reference)
        if ":" in tag or "@" in reference or name == repository_of(name):  # it is a digest, or all tags are meant
            self._relay(call)
            return
        source, shared = name, self._engine.inspect(IMAGES, name)
        if shared and not views.is_pulled(shared, name):
            digest = self._digest_in_registry(name, is_hidden=self._catalog.hides(shared))
            if digest != shared["Id"]:  # in containerd's store, an image's ID is its digest
                source = f"{repository_of(name)}@{digest}"
                call = call.with_parameter("fromImage", repository_of(name)).with_parameter("tag", digest)
        with transfer.forward(self._exchange, self._engine, call) as reply:
            progress = self._progress_of_pull(transfer.lines(reply), source, name)
            self._exchange.stream_bytes(reply.headers, map(str.encode, progress), reply.sock)

    def _digest_in_registry(self, name: str, *, is_hidden: bool) -> str:
        call = ApiCall("GET", "", ("distribution", name, "json"))
        try:
            with transfer.forward(self._exchange, self._engine, call) as reply:
                return str(reply.whole().json()["Descriptor"]["digest"])
        except DockerError as error:
            if not is_hidden or self._catalog.own(name):
                raise
            raise DockerError(f"{str(error).strip()} ({hidden_advice(name)})", error.status) from None

    def _progress_of_pull(self, lines: Iterator[str], source: str, name: str) -> Iterator[str]:
        """Yield the lines. If the pull succeeds, but `name` would not lead to its image, make that a private tag."""
        has_failed = False
        for line in lines:
            has_failed = has_failed or "errorDetail" in transfer.message_of(line)
            yield line
        if has_failed:
            return
        if source != name or self._catalog.own(name) or self._catalog.hides(self._engine.inspect(IMAGES, name) or {}):
            self._catalog.add_tag(source, name)

    def _report(self, call: ApiCall, body: Iterator[bytes]) -> None:
        """Send a request whose reply reports progress."""
        with transfer.forward(self._exchange, self._engine, call, body) as reply:
            progress = (self._tags.shown(line).encode() for line in transfer.lines(reply))
            self._exchange.stream_bytes(reply.headers, progress, reply.sock)

    def _relay(self, call: ApiCall) -> None:
        self._exchange.relay(self._engine, call.target, self._tags.shown)


def with_real_repository(call: ApiCall, tags: ImageTags) -> ApiCall:
    """Return a call that tags, commits or imports, with the engine's name for the new tag."""
    return call.with_parameter("repo", tags.real(call.get("repo")))


def _about(call: ApiCall, name: str) -> ApiCall:
    return call._replace(pieces=(IMAGES, *name.split("/"), call.pieces[-1]))
