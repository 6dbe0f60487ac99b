"""The decisions that give each copy its own images."""

import io
import json
import tarfile

import pytest

from appswitch.features.docker.buildkit import solving
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine, EngineReply
from appswitch.features.docker.images import archives, builds, dockerfile, removal, views
from appswitch.features.docker.images.bases import BaseImages
from appswitch.features.docker.images.catalog import FoundImage, ImageCatalog
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.names import PROJECT_LABEL
from appswitch.features.docker.settings import DockerError

MAIN, FIX, OTHER = map(ImageTags, ("main.0123456789ab", "fix-0123456789ab", "other-0123456789ab"))
ID = "sha256:" + "ab" * 32


@pytest.mark.parametrize(
    ("given", "stored", "shown"),
    [
        ("web", "web", "web"),
        ("docker.io/library/web:1", "web:1", "web:1"),
        ("library/web", "web", "web"),
        ("index.docker.io/team/web", "team/web", "team/web"),
        ("example.com/library/web", "example.com/library/web", "example.com/library/web"),
        ("localhost:5000/web:1", "localhost.port-5000/web:1", "localhost:5000/web:1"),
    ],
)
def test_a_private_name_has_one_spelling_and_leads_back(given, stored, shown):
    assert FIX.real(given) == f"fix-0123456789ab.appswitch.invalid/{stored}"
    assert FIX.shown(f"tagged {FIX.real(given)}.") == f"tagged {shown}."
    assert MAIN.real(given) == given


def test_a_listing_has_own_and_shared_tags_but_not_covered_or_composes():
    compose = {"Labels": {PROJECT_LABEL: "shop"}}
    rows = [
        {"RepoTags": ["web:1", "web:2"]},
        {"RepoTags": [FIX.real("web:1"), OTHER.real("web:3")], **compose},
        {"RepoTags": [OTHER.real("web:4")]},
        {"RepoTags": ["built:1"], **compose},
        {"RepoTags": ["pulled:1"], "RepoDigests": [f"pulled@{ID}"], **compose},
        {"RepoTags": ["stored:1"], "RepoDigests": [f"stored@{ID}"], "Descriptor": {}, **compose},
        {"RepoTags": ["<none>:<none>"]},
    ]

    def seen(tags):
        return [" ".join(row["RepoTags"]) for row in views.ImageView(tags, views.own_tags(rows, tags)).listing(rows)]

    assert seen(FIX) == ["web:2", "web:1", "pulled:1", "<none>:<none>"]
    assert seen(MAIN) == ["web:1 web:2", "built:1", "pulled:1", "stored:1", "<none>:<none>"]


@pytest.mark.security
def test_a_removal_spares_the_tags_of_other_copies():
    image = {"Id": ID, "RepoTags": ["web:1", FIX.real("web:1"), OTHER.real("web:1")]}
    assert removal.names_to_remove(FoundImage("abab", image), MAIN, is_forced=True) == ["web:1"]
    assert removal.names_to_remove(FoundImage("abab", image), FIX, is_forced=True) == [FIX.real("web:1")]
    with pytest.raises(DockerError, match="this copy has not made it"):
        removal.names_to_remove(FoundImage("web:1", image), FIX, is_forced=True)
    pulled = image | {"RepoDigests": [f"web@{ID}"]}
    assert removal.names_to_remove(FoundImage("web:1", pulled), FIX, is_forced=False) == ["web:1"]
    with pytest.raises(DockerError, match="this copy has not made it"):  # containerd's store gives any image a digest
        removal.names_to_remove(FoundImage("web:1", pulled | {"Descriptor": {}}), FIX, is_forced=True)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("from --platform=a/b web AS x\r\nRUN true\n", "from --platform=a/b OWN AS x\nRUN true\n"),
        ("FROM \\\n# comment\n  web\nRUN x", "FROM OWN\n\n\nRUN x"),
        ("# escape=`\nFROM `\n web", "# escape=`\nFROM OWN\n"),
        ('ARG A="w" GIVEN=x\nARG B=${A}$GIVEN\nFROM ${NONE:-$B}', 'ARG A="w" GIVEN=x\nARG B=${A}$GIVEN\nFROM OWN'),
        ("FROM a\nCOPY --from=web /a /b", "FROM a\nCOPY --from=OWN /a /b"),
        ("FROM a AS web\nFROM web\nCOPY --from=web /a /b", None),
        ("FROM a\nRUN echo \\\n FROM web", None),
        ("FROM a\nARG A=web\nFROM $A", None),
        ("FROM\n\xff", None),
    ],
)
def test_a_dockerfile_starts_from_private_tags(text, expected):
    changed = dockerfile.with_images(text.encode("latin-1"), {"GIVEN": "eb"}, {"web": "OWN"}.get)
    assert changed.decode("latin-1") == (expected or text)


@pytest.mark.parametrize("compression", ["", "gz", "xz", "zst"])
def test_an_archive_gets_other_names_and_keeps_the_rest(compression):
    files = {
        "./manifest.json": [{"RepoTags": ["web:1"]}, {"RepoTags": None}],
        "repositories": {"web": {"1": "layer"}},
        "index.json": {"manifests": [{"annotations": {"io.containerd.image.name": "docker.io/library/web:1"}}]},
        "long/" * 40 + "manifest.json": "web:1" * 50_000,
    }
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode=f"w:{compression}") as archive:
        for name, document in files.items():
            member, content = tarfile.TarInfo(name), json.dumps(document).encode()
            member.size, member.pax_headers = len(content), {"SCHILY.xattr.user.a": "b"}
            archive.addfile(member, io.BytesIO(content))

    def read(data):
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            assert all(member.pax_headers["SCHILY.xattr.user.a"] == "b" for member in archive)
            return {member.name: json.load(archive.extractfile(member)) for member in archive}

    private = b"".join(archives.rewrite([packed.getvalue()], archives.renaming(FIX.real)))
    assert [FIX.prefix in json.dumps(document) for document in read(private).values()] == [True, True, True, False]
    assert read(b"".join(archives.rewrite([private], archives.renaming(FIX.shown)))) == files


def test_the_outputs_of_a_build_get_private_names():
    outputs = [{"Type": "moby", "Attrs": {"name": "a,b"}}, {"Type": "docker", "Attrs": {"name": "a"}}]
    call = ApiCall("POST", "", ("build",), (("t", "c"), ("outputs", json.dumps(outputs))))
    real = builds.real_call(call, FIX, ())
    names = [output["Attrs"]["name"] for output in json.loads(real.get("outputs"))]
    assert [real.get("t"), *names] == [FIX.real("c"), f"{FIX.real('a')},{FIX.real('b')}", "a"]
    with pytest.raises(DockerError, match="build and push it in a plain terminal"):
        solving.real_export("image", {"name": "a", "push": "true"}, FIX)


@pytest.mark.parametrize("query", [("outputs", "{"), ("outputs", "[1]"), ("cachefrom", "[1]"), ("cachefrom", "1")])
def test_a_malformed_parameter_of_a_build_is_named(query):
    with pytest.raises(DockerError, match="parameter"):
        builds.real_call(ApiCall("POST", "", ("build",), (query,)), FIX, ())


@pytest.mark.parametrize(
    "step",
    [
        "[internal] load metadata for docker.io/library/web:latest",
        "FROM docker.io/library/web:latest",
        "Step 1/2 : from --platform=a/b web",
    ],
)
def test_a_builder_that_takes_the_shared_image_of_a_private_tag_is_stopped(step):
    status = solving.parse_message("StatusResponse", b"")
    status.vertexes.add(name=step)
    data = status.SerializeToString()
    assert solving.checked_status(data, BaseImages(FIX, own={"web:2"})) == data
    with pytest.raises(DockerError, match="cannot start from this copy's image web:latest"):
        solving.checked_status(data, BaseImages(FIX, own={"web:latest"}))
    with pytest.raises(DockerError, match="web:latest was built outside this copy"):
        solving.checked_status(data, BaseImages(FIX, hidden={"web:latest"}))


class StreamingEngine(DockerEngine):
    """Has one unused image with a tag of each copy, and streams a prune as version 1.56 of the API does."""

    def request(self, call, body=None):
        match call.pieces:
            case "images", "prune":
                report = {"aux": {"ImagesDeleted": None, "SpaceReclaimed": 0}}
                return EngineReply(200, [(b"Content-Type", b"application/jsonl")], json.dumps(report).encode())
            case "images", "json":
                document = [{"Id": ID, "Created": 0, "RepoTags": [tags.real("web:1") for tags in (MAIN, FIX, OTHER)]}]
            case "images", name:
                document = [{"Untagged": name}]
            case _:
                document = []
        return EngineReply(200, [], json.dumps(document).encode())


@pytest.mark.parametrize("tags", [MAIN, FIX])
def test_a_streamed_prune_reports_only_the_copys_tag(tags):
    call = ApiCall("POST", "v1.56", ("images", "prune"), (("filters", '{"dangling": ["0"], "until": ["1h"]}'),))
    reply = removal.prune(ImageCatalog(StreamingEngine(""), tags), call)
    assert list(map(json.loads, reply.body.splitlines())) == [
        {"status": "untagged", "id": "web:1"},
        {"aux": {"ImagesDeleted": [{"Untagged": "web:1"}], "SpaceReclaimed": 0}},
    ]
