"""Which volume of the source a new one starts with, and which are copied together."""

from appswitch.features.docker.names import OWNER_LABEL, PROJECT_LABEL, Names
from appswitch.features.docker.seeding.ledger import DataSource
from appswitch.features.docker.seeding.matching import KEY_LABEL, VolumeMatching, has_own_storage
from appswitch.features.docker.settings import DockerSettings

MAIN, FIX, OTHER = Names("main.0123456789ab"), Names("fix-0123456789ab"), Names("other-0123456789ab")


def volume(names: Names | None, name: str, project: str = "", key: str = "", **fields: object) -> dict:
    """Describe a volume that this copy has created, or a plain terminal."""
    labels = {PROJECT_LABEL: project, KEY_LABEL: key} if project else {}
    if names:
        name, labels = names.real(name), names.real_labels(labels)
    return {"Name": name, "Labels": labels, "Driver": "local", **fields}


def container(*writable: str, read_only: str = "") -> dict:
    mounts = [{"Type": "volume", "Name": name, "RW": name != read_only} for name in (*writable, read_only) if name]
    return {"Mounts": mounts}


def matching(source: Names, volumes: list[dict], containers: tuple[dict, ...] = ()) -> VolumeMatching:
    folder = "shop" if source is MAIN else "other"
    settings = DockerSettings("", "", source.owner, f"/{folder}", projects=(folder,))
    return VolumeMatching(FIX, DataSource("", folder, settings, folder, "fix"), volumes, containers, ())


def test_an_unrelated_project_never_matches_even_if_it_has_the_worktrees_name():
    unrelated = [volume(None, "blog_data", "blog", "data"), volume(None, "fix_data", "fix", "data")]
    unrelated.append(volume(OTHER, "shop_data", "shop", "data"))
    request = volume(FIX, "fix_data", "fix", "data")
    assert matching(MAIN, unrelated).match(request) is None
    assert matching(MAIN, [*unrelated, volume(None, "shop_data", "shop", "data")]).match(request) == "shop_data"


def test_the_same_project_wins_among_equal_keys_and_the_key_wins_over_the_name():
    volumes = [volume(OTHER, f"{project}_data", project, "data") for project in ("other", "test")]
    found = matching(OTHER, [*volumes, volume(OTHER, "fix_data")])
    assert found.match(volume(FIX, "fix_data", "fix", "data")) == OTHER.real("other_data")
    assert found.match(volume(FIX, "test_data", "test", "data")) == OTHER.real("test_data")
    assert found.match(volume(FIX, "third_data", "third", "data")) is None
    assert found.match(volume(FIX, "fix_data")) == OTHER.real("fix_data")


def test_a_project_with_any_other_name_matches_by_its_only_key():
    found = matching(OTHER, [volume(OTHER, "branch-1_data", "branch-1", "data")])
    assert found.match(volume(FIX, "branch-2_data", "branch-2", "data")) == OTHER.real("branch-1_data")


def test_a_worktree_as_source_has_none_of_the_machines_volumes():
    assert matching(OTHER, [volume(None, "data"), volume(MAIN, "data")]).match(volume(FIX, "data")) is None


def test_volumes_with_other_storage_take_no_part():
    assert matching(MAIN, [volume(None, "data", Driver="cloud")]).match(volume(FIX, "data")) is None
    assert has_own_storage({"Driver": "", "DriverOpts": {"size": "1g"}})
    assert not has_own_storage({"Driver": "cloud"})
    assert not has_own_storage({"DriverOpts": {"o": "bind", "device": "/srv"}})


def test_a_batch_has_all_volumes_of_a_container_even_before_compose_asks_for_them():
    volumes = [volume(None, f"shop_{key}", "shop", key) for key in ("data", "log", "backup", "cache")]
    volumes[1]["Labels"]["com.docker.compose.config-hash"] = "1"
    containers = (container("shop_data", "shop_log", "a" * 64), container("shop_backup", read_only="shop_data"))
    waiting = {each["Name"]: each for each in (volume(FIX, f"fix_{key}", "fix", key) for key in ("data", "cache"))}
    batch = matching(MAIN, [*volumes, volume(None, "a" * 64)], containers).batch([FIX.real("fix_data")], waiting)
    assert {FIX.shown(name): origin for name, (_, origin) in batch.items()} == {
        "fix_data": "shop_data",
        "fix_log": "shop_log",
    }
    labels = {PROJECT_LABEL: FIX.real("fix"), KEY_LABEL: "log", OWNER_LABEL: FIX.owner}
    assert batch[FIX.real("fix_log")][0]["Labels"] == labels
