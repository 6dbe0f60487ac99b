"""Today's readers open, with all their values, the files that each release has stored. See README.md."""

import hashlib
import json
import os
import shutil
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.app.browse.profiles import BrowserDir, BrowserRecord, all_dirs
from appswitch.app.file import git_layout
from appswitch.app.file.git_layout import RepositoryPlace
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.sandbox.store import ConfinementStore
from appswitch.app.status import STOPPED, InstanceStatus
from appswitch.app.store import checkouts, docker_status, earlier_files, identity, records, state, temporary_folder
from appswitch.app.store.part_set import PartSet
from appswitch.app.store.registry import CopyRegistry
from appswitch.app.store.settings import RepositorySettings, RepositoryValues, SharedCommand
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.cluster.router import membership
from appswitch.control import state_homes
from appswitch.control.paths import RunDir
from appswitch.features.apps.supervisor.part_hosts import PartHosts
from appswitch.features.containers import install
from appswitch.features.containers.engines import saved_labels
from appswitch.features.containers.supervisor import local_services
from appswitch.features.docker import names, socket_mounts, subnets, usage
from appswitch.features.docker.gateway_routes import GatewayRoute
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.link import RunningContainer
from appswitch.features.docker.seeding import ledger
from appswitch.features.docker.settings import DockerSettings
from appswitch.features.sandbox.launch.lasting_home import LastingHome
from appswitch.features.sandbox.launch.project_homes import ProjectHomes
from appswitch.features.secure.files import audit_log, reservation_file, trust_file
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.linux.folder_id import FolderId
from appswitch.linux.process import procfs
from appswitch.model.apps.singletons import Assignment
from appswitch.model.options import host_ports, profile
from appswitch.model.sandbox import home_records
from appswitch.model.sandbox.layout import SandboxLayout
from appswitch.model.secure import tunnel
from appswitch.switch import unserved_programs
from appswitch.switch.policy import history
from appswitch.util import formats, release

RELEASES = Path(__file__).with_name("releases")
MACHINE, BOOT = "0123456789abcdef0123456789abcdef", "00000000-0000-4000-8000-000000000001"
RUN_DIR = RunDir("/run/appswitch")
POLICY = 'default = "allow"\n\n[[rule]]\nto = { name = "vault" }\naction = "deny"\n'


def number(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


_SECTION = (formats.__doc__ or "").partition("Files that outlive a switch:\n\n")[2].partition("\n\n")[0]
#: The first release of each listed format.
LISTED = {line[:29].strip(): line[29:].split()[0] for line in _SECTION.splitlines()}
VERSIONS = sorted((path.name for path in RELEASES.iterdir()), key=number)
TESTED: set[str] = set()
UNRELEASED: set[str] = set()


def opens[Test: Callable[..., None]](*listed: str) -> Callable[[Test], Test]:
    """Run a test of these formats with the files of each release that has written them."""
    TESTED.update(listed)
    [first] = {LISTED[name] for name in listed}
    return pytest.mark.parametrize(
        "stored", [each for each in VERSIONS if number(each) >= number(first)], indirect=True
    )


def opens_unreleased[Test: Callable[..., None]](*listed: str) -> Callable[[Test], Test]:
    """Mark the test of formats that no release has written yet. It gets `opens` when their files are recorded."""
    assert all(number(LISTED[name]) > number(VERSIONS[-1]) for name in listed)
    TESTED.update(listed)
    UNRELEASED.update(listed)
    return lambda test: test


class Stored:
    """A copy of one release's files, which belongs to the user who runs the tests."""

    def __init__(self, version: str, folder: Path) -> None:
        self.version, self.folder = version, folder
        self.home = str(folder / "state")

    def since(self, version: str) -> bool:
        return number(self.version) >= number(version)

    def json(self, pattern: str) -> dict:
        [path] = self.folder.glob(pattern)
        return json.loads(path.read_bytes())

    def membership_path(self, host: str) -> str:
        return str(self.folder / host / "cluster.json")

    def copy(self, name: str, home: str = "") -> StateDir:
        """Return the directory of one of root's copies, as today's code derives it."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "geteuid", lambda: 0)
            patch.setattr(os.path, "realpath", lambda path: path)
            return StateDir(RUN_DIR, name, home or self.home)

    def origin(self, name: str) -> records.Origin:
        return earlier_files.origin(self.copy(name).path, "")

    def settings(self, name: str) -> RepositoryValues:
        """Return the settings of the repository in /srv/NAME, and check that moving them into one file loses none."""
        place = RepositoryPlace(Path("/srv", name, ".git"), Path())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(git_layout, "outer_place", lambda _: place)
            settings = RepositorySettings(Path("/srv", name), [self.home])
        before = settings.read()
        settings.update()
        assert (settings.read(), earlier_files.settings([place], [self.home]).paths) == (before, [])
        return before

    def credentials(self, host: str) -> HostCredentials:
        return HostCredentials(self.membership_path(host), trust_file.load(self.membership_path(host)))


@pytest.fixture
def stored(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Stored:
    folder = shutil.copytree(RELEASES / request.param, tmp_path / "files", copy_function=shutil.copyfile)
    for path in list(folder.rglob("*.symlink")):
        path.with_suffix("").symlink_to(path.read_text())
        path.unlink()
    monkeypatch.setattr(state, "machine_id", lambda: MACHINE)
    monkeypatch.setattr(procfs, "boot_id", lambda: BOOT)
    return Stored(request.param, folder)


def test_every_listed_format_is_tested_with_the_files_of_every_release() -> None:
    assert LISTED.keys() == TESTED
    assert {*(LISTED[name] for name in TESTED - UNRELEASED), release.PREVIOUS_VERSION} <= {*VERSIONS}
    assert len(VERSIONS) >= release.NUMBER - 1


def check_membership(stored: Stored, host: str) -> membership.Membership:
    """Check what all of the first host's files have in common, and that saving them again loses nothing."""
    saved, document = membership.load(stored.membership_path(host)), stored.json(f"{host}/cluster.json")
    assert (saved.name, saved.label, saved.interface) == ("first", document["label"], "192.0.2.1")
    assert (saved.port_range, saved.gossip_port, saved.timings) == ((20000, 20999), 7000, "local")
    assert saved.seeds == (("192.0.2.2", 7942),)
    assert saved.ring.secret.hex() == document["ring"]["keys"][0][2]
    membership.save(stored.membership_path("again"), saved)
    again = stored.json("again/cluster.json")
    if saved.secure and "seeds" in document:
        document["secure_seeds"] = document.pop("seeds")
    assert {key: again.get(key) for key in document} == document
    return saved


@opens("cluster.json")
def test_a_membership(stored: Stored) -> None:
    saved = check_membership(stored, "cluster")
    assert not saved.secure
    assert saved.peers == ((("second", "192.0.2.2", 7942),) if stored.since("0.3.0") else ())


@opens("its missing hosts")
def test_missing_hosts(stored: Stored) -> None:
    assert check_membership(stored, "missing").missing == (("third", "192.0.2.3", 7942),)


@opens("policy.json")
def test_policies(stored: Stored) -> None:
    saved = history.load(str(stored.folder / "cluster/policy.json"))
    first, second = map(saved.version, saved.packed)
    assert saved.cluster == stored.json("cluster/cluster.json")["label"]
    assert (first.number, first.text) == (1, 'default = "allow"\n')
    assert (second.number, second.text, second.cut, second.user, second.host) == (2, POLICY, False, "root", "first")
    assert second.ancestors == ([next(iter(saved.packed))] if stored.since("0.3.0") else None)
    assert saved.conflicts() == []


@opens("trust.json")
def test_a_secure_cluster(stored: Stored) -> None:
    saved = check_membership(stored, "secure")
    assert saved.secure
    assert tunnel.default_ports(saved.label) == (tunnel.OWN_PORTS if stored.since("0.4.0") else tunnel.ALL_PORTS)
    admin, member = stored.credentials("secure"), stored.credentials("member")
    assert (admin.host.name, member.host.name) == ("first", "second")
    assert admin.admin is not None
    assert member.admin is None
    assert admin.ledger.authority.key == member.ledger.authority.key
    for credentials, other in ((admin, member), (member, admin)):
        assert credentials.is_member
        assert credentials.peers == [other.host]
    assert admin.ledger.endpoint(member.host.key).address == "192.0.2.2"
    document = stored.json("secure/trust.json")
    assert document["format"] == (2 if stored.since("0.4.0") else 1)
    assert set(map(b64decode, document["statements"])) == set(admin.ledger.statements.values())
    tokens = [(token.hosts, token.uses, token.absence) for token in admin.tokens]
    assert tokens == [("*", 1, 0), *[("*", 0, 3600)] * stored.since("0.4.0")]
    policies = history.load(str(stored.folder / "secure/policy.json"))
    assert policies.version(policies.current).text == POLICY
    assert policies.proofs[policies.current] == b64decode(stored.json("secure/policy.json")["proofs"][policies.current])


@opens("`trust export`")
def test_an_exported_authority(stored: Stored) -> None:
    exported = (stored.folder / "secure/authority.pem").read_bytes()
    signer = stored.credentials("member").ledger.authority.signer_from(exported)
    assert signer.secret == stored.credentials("secure").admin.secret


@opens("reservations.json")
def test_reservations(stored: Stored) -> None:
    document = stored.json("secure/reservations.json")
    saved = reservation_file.load(reservation_file.path_beside(stored.membership_path("secure")), document["label"])
    assert [[*each.row(), epoch] for each, epoch in saved.reserved.items()] == [
        ["second", "db", "10.9.8.6", document["reserved"][0][3]]
    ]
    assert (saved.released, saved.left_out, saved.pin.hex()) == ([], frozenset(), document["pin"])
    assert saved.keys == ({("second", stored.credentials("member").host.key)} if "keys" in document else set())


@opens("the audit log")
def test_the_audit_log(stored: Stored) -> None:
    entries = audit_log.read(stored.membership_path("secure"))
    actions = ["token-created", "joined", "policy-applied", "authority-exported", "token-created"]
    assert [entry["action"] for entry in entries] == actions
    assert (entries[1]["subject"], entries[1]["source"]) == ("second", "192.0.2.2")
    assert entries == list(map(json.loads, (stored.folder / "secure/audit.log").read_text().strip().splitlines()))


@opens("unserved programs")
def test_unserved_programs(stored: Stored, monkeypatch: pytest.MonkeyPatch) -> None:
    [saved] = stored.json("run/appswitch.unserved")["programs"]
    monkeypatch.setattr(unserved_programs, "_namespaces", lambda: {saved["net"]: {saved["pid"]: 0}})
    monkeypatch.setattr(unserved_programs, "_has_address", lambda _, address: address == "10.9.8.7")
    [row] = unserved_programs.running(RunDir(str(stored.folder / "run/appswitch")))
    assert (row["name"], row["uid"], row["tags"], row["argv"]) == ("left", 0, ["tier=web"], ["sleep", "603"])


@opens("an application's state")
def test_a_stopped_copy(stored: Stored) -> None:
    copy = stored.copy("shop")
    parts = [
        InstanceStatus(key, key, f"shop/{key}", needs, STOPPED, "", None)
        for key, needs in (("migrate", []), ("web", ["migrate"]))
    ]
    expected = RunStatus("shop", "/srv/shop/app.toml", False, True, BOOT, parts)
    assert json.dumps(copy.read()) == json.dumps(expected)


@opens("its env files")
def test_the_env_files_of_a_copy(stored: Stored) -> None:
    assert stored.origin("shop").env_files == ("/srv/shop/test.env",)


@opens("remembered host ports")
def test_remembered_host_ports(stored: Stored) -> None:
    assert host_ports.show(stored.settings("shop").host_ports) == "5432,6379"


@opens("a copy's origin")
def test_the_origin_of_a_copy(stored: Stored) -> None:
    folder = FolderId(*stored.json("state/apps/*/shop/logs/origin.json")["folder"])
    origin = stored.origin("shop")
    assert origin[:7] == (RUN_DIR.path, folder, True, True, True, False, "/srv/shop/.git")


@opens("its application")
def test_the_application_of_a_copy(stored: Stored) -> None:
    assert stored.origin("shop").application == "shop"


@opens("links to state homes")
def test_links_to_state_homes(stored: Stored, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_homes, "_of_account", lambda: [str(stored.folder / "account")])
    monkeypatch.setattr(state_homes, "_is_own", lambda _: True)
    assert "/srv/state/appswitch" in state_homes.known({"HOME": "/nonexistent"}, [])


@opens("an application's sandbox")
def test_a_sandbox(stored: Stored) -> None:
    store, folder = ConfinementStore([stored.home]), Path("/srv/ann/lab")
    assert store.confined_folder(folder / "src") == folder
    saved = store.read(folder)
    paths = ("/srv/ann/data",), ("/srv/ann/cache",), ("/srv/ann/data/secret",)
    assert saved.sandbox == SandboxSettings(str(folder), *paths, ("API_KEY",))
    assert (saved.egress_allow, host_ports.show(saved.host_ports)) == (("api.example.com:443",), "5432")
    assert {("egress-allow", "files.example.com:443"), ("name", "lab")} <= saved.accepted
    assert (saved.run_options.arguments(), saved.command) == (["--egress-report"], ())


@opens("the sandbox of a link")
def test_the_sandbox_of_a_link_applies_to_the_next_release(stored: Stored) -> None:
    saved = ConfinementStore([stored.home]).read(Path("/srv/ann/site/releases/2"), Path("/srv/ann/site/current"))
    assert saved.sandbox == SandboxSettings("/srv/ann/site/releases/2", ("/srv/ann/data",))


@opens("a host's set of parts")
def test_a_set_of_parts(stored: Stored) -> None:
    assert PartSet([stored.copy("depot")]).read() == {"db"}


@opens("part-hosts.json")
def test_the_hosts_of_parts(stored: Stored) -> None:
    hosts = PartHosts(None)
    hosts.membership_path = stored.membership_path("cluster")
    hosts._load(stored.json("cluster/cluster.json")["label"])
    assert (hosts._assignments, list(hosts._seen)) == ({"depot/db": Assignment(1, "first", 0)}, [("depot", 0)])


@opens("a profile's home's name", "the links of a home")
def test_the_home_of_a_profile_is_found_and_loses_its_recorded_links(stored: Stored) -> None:
    homes = ProjectHomes(str(stored.folder / "homes"))
    record = homes.find(str(stored.folder), "agent", profile.project_names("agent", "/srv/ann/work")[1])
    folder = Path(homes.path_of(record))
    for name in ("notes", "work", "unrecorded"):
        (folder / name).symlink_to(f"/srv/ann/{name}")
    home = LastingHome(str(folder), SandboxLayout("/srv/ann/work"), "/srv/ann", links={})
    home._remove_old_links()
    assert sorted(os.listdir(folder)) == [".appswitch-links", "unrecorded"]


@opens_unreleased("the record of a home")
def test_the_record_of_a_home() -> None:
    record = home_records.decode(b"\0".join([b"1", b"agent", b"/srv/ann/work", b"7", b"12", b"0c00", b"agent-work-1"]))
    assert record is not None
    assert vars(record) == {
        "profile": "agent",
        "folder": "/srv/ann/work",
        "identity": (7, 12, "0c00"),
        "key": hashlib.sha256(b"\0".join([b"agent", b"7", b"12", b"0c00"])).hexdigest()[:16],
        "home": "agent-work-1",
    }


@opens("the runtime's settings")
def test_the_settings_of_the_container_runtime(stored: Stored) -> None:
    folder = stored.folder / "runtime"
    assert install.runc_of(folder) == "/usr/bin/runc"
    assert install.naming_of(folder) == tuple(map(stored.since, ("0.3.0", "0.4.0", "0.5.0")))


@opens("compose.json")
def test_local_services(stored: Stored) -> None:
    assert local_services.load(str(stored.folder / "cluster/compose.json")) == ["web.shop", "db.shop"]


@opens("labels from an image")
def test_labels_from_an_image(stored: Stored) -> None:
    assert saved_labels.load(stored.folder / "engine") == {"appswitch.name": "from-image"}


@opens("browser.json")
def test_the_record_of_a_browser(stored: Stored) -> None:
    assert [each.record for each in all_dirs([stored.home])] == [("shop", "/srv/shop", MACHINE, 41000)]
    name, record = identity.browser_name("shop", "/srv/shop", MACHINE), BrowserRecord("shop", "/srv/shop", MACHINE)
    assert BrowserDir.of_copy([stored.home], name, record).saved_port() == 41000


@opens_unreleased("a copy's record", "a repository's settings")
def test_a_record_and_settings(tmp_path: Path) -> None:
    folder = FolderId(1, 2, "ab")
    checkout = checkouts.KnownCheckout("/srv/shop", "shop\0token", "/srv/shop/.git", folder, "/srv/shop/.git", folder)
    singletons = {"db": records.DataFolder("", "/srv/shop", folder)}
    origin = records.Origin("/run/appswitch", folder, env_files=("/a.env",), command=("serve",), singletons=singletons)
    record = records.change(records.new(str(tmp_path)), folder=folder, checkout=checkout, docker_engines=("/engine",))
    assert [records.set_origin(record, tmp_path, origin)] == records.read_all([str(tmp_path)])

    values = RepositoryValues((5432,), False, {"web": SharedCommand(("serve",), ("/srv/shop",))})
    RepositorySettings(tmp_path, [str(tmp_path)]).update(lambda _: values)
    assert RepositorySettings(tmp_path, [str(tmp_path)]).read() == values

    before = records.read(record.path)
    for path in (record.path, *tmp_path.glob("repositories/*.json")):  # the first files lack the optional keys
        fields = json.loads(path.read_bytes())
        path.write_text(
            json.dumps(
                {key: fields[key] for key in fields.keys() - {"docker_kept", "needs_setup", "setups", "data_sources"}}
            )
        )
    assert records.read(record.path) == before
    assert RepositorySettings(tmp_path, [str(tmp_path)]).read() == values


@opens_unreleased("its ledger of volumes")
def test_a_ledger_of_volumes(tmp_path: Path) -> None:
    settings = {"socket": "", "engine": "/engine", "owner": "main.1", "root": "/srv/shop", "projects": ["shop"]}
    source = {
        "key": "main",
        "name": "shop",
        "settings": settings,
        "folder_project": "shop",
        "own_folder_project": "fix",
    }
    volumes = {"waiting": {"fix--a": {"Name": "fix--a"}}, "copying": ["fix--a"], "seeded": ["fix--b"]}
    (tmp_path / "1.volumes").write_text(json.dumps({"version": 1, "source": source, **volumes}))
    stored = ledger.read(record := str(tmp_path / "1.json"))
    assert stored[1:] == ({"fix--a": {"Name": "fix--a"}}, ("fix--a",), ("fix--b",))
    assert (stored.source.name, stored.source.settings.projects) == ("shop", ("shop",))
    assert ledger.update(record, lambda _: stored._replace(seeded=())) == ledger.read(record) != stored


@opens_unreleased("its private image tags", "its long names")
def test_the_names_of_a_copys_tags_and_long_named_objects() -> None:
    owner, long_name = "fix-0123456789ab", "n" * 60
    tag = f"{owner}.appswitch.invalid/registry.example.port-5000/web:1"
    assert ImageTags(owner).shown(tag) == "registry.example:5000/web:1"
    assert ImageTags(owner).real("registry.example:5000/web:1") == tag
    assert f"{owner}.{long_name}" in names.Names(owner).real_forms(long_name)
    assert names.Names(owner).shown(f"{owner}.{long_name}") == long_name


@opens_unreleased("its label of subnets", "its label of a socket", "its label of a doorway")
def test_the_labels_of_what_a_copy_has_replaced() -> None:
    assert subnets.is_replaced({"Labels": {"appswitch-app.subnets": "10.9.0.0/24"}})
    labels = {"appswitch-app.socket": "/run/docker.sock", "appswitch-app.gateway": "bridge 172.17.255.9 doorway"}
    container = {"Labels": labels, "Mounts": [{"Source": "/state/docker/a.copy.sock"}]}
    socket_mounts.show(container)
    assert container["Mounts"] == [{"Source": "/run/docker.sock"}]
    assert GatewayRoute.of(container) == ("bridge", "172.17.255.9", True)


@opens_unreleased("a copy's link to TMPDIR")
def test_the_places_of_a_copys_files(tmp_path: Path) -> None:
    (temporary := tmp_path / "app-1").mkdir()
    (tmp_path / "tmp").symlink_to(temporary)
    assert temporary_folder._existing(tmp_path) == str(temporary)


@opens("a remembered command", "a sandbox's command", "a running copy's command")
def test_start_commands(stored: Stored) -> None:
    assert stored.settings("tool").commands == {"": (("sleep", "602"), ())}
    assert stored.origin("tool").command == ("sleep", "602")
    assert ConfinementStore([stored.home]).read(Path("/srv/ann/agent")).command == ("sleep", "601")


@opens("the choice of --docker")
def test_the_choice_of_docker(stored: Stored) -> None:
    assert stored.settings("shop").docker is True


@opens("a copy's Docker token", "its record", "its labels and prefix")
def test_a_copy_still_owns_its_docker_objects(stored: Stored, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    token = checkouts._read_token(stored.folder / "git")
    [earlier] = CopyRegistry([stored.home]).records
    assert (earlier.name, earlier.checkout[:3]) == ("trial", ("/srv/shop", token, "/srv/shop/.git"))
    assert earlier.checkout.git_dir_id == FolderId(*json.loads(earlier.path.read_bytes())["git_dir_id"])
    (shop := stored.folder / "shop").mkdir()
    (stored.folder / "git").rename(shop / ".git")
    registry = CopyRegistry([stored.home])
    record = registry.use_docker(
        registry.register(shop / "(command)", "trial", "trial", stored.home, is_confined=False), "/a"
    )
    assert (record.docker_owner, record.docker_engines) == (earlier.docker_owner, ("/a", "/run/docker.sock"))
    assert CopyRegistry([stored.home]).records == [record]
    own = names.Names(record.docker_owner)
    volume = stored.json("engine/volume.json")
    assert (own.owner_of(volume), own.shown(names.name_of(volume))) == (own.owner, "data")
    assert own.shown_labels(names.labels_of(volume)) == {names.PROJECT_LABEL: "shop"}


@opens("the containers it used", "its Docker status")
def test_the_containers_of_a_copy(stored: Stored) -> None:
    copy = stored.copy("trial", "/srv/state/appswitch")
    socket = docker_status.socket_path(copy)
    copy.home = stored.home
    status = docker_status.read(copy)
    owner = stored.json("state/docker/*.json")["owner"]
    assert status.settings == DockerSettings(socket, "/run/docker.sock", owner, "/srv/shop")
    assert status.containers == [RunningContainer("a" * 64, "db", 4242, "web", [[5432, 5432]])]
    moved = status.settings._replace(socket=docker_status.socket_path(copy))
    assert usage.read(moved) == ({"a" * 64, "b" * 64}, {"a" * 64})
