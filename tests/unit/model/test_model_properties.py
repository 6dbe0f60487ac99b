"""What holds of identities, names and decisions whatever happens before."""

import dataclasses
import ipaddress
import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, multiple, rule

from appswitch.model import address, identity, virtual_ip
from appswitch.model.identity import Claim, Identity, Refusal
from appswitch.model.policy import groups
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.balance import METHODS
from appswitch.model.routing.resolve import resolve, vip_and_destination
from appswitch.model.routing.results import Reach, Refuse
from appswitch.model.service import Service

pytestmark = pytest.mark.slow

# So few addresses and names that names collide and users meet all the time.
NETWORK = virtual_ip.check_range("10.0.0.0/22")
NAMES = st.sampled_from([f"n{number}" for number in range(60)])
USERS = st.sampled_from([0, 1000, 1001])
SHARED = ("n1", "n2*")


class Lives(RuleBasedStateMachine):
    """Programs come and go; the registry of a switch as `assign` sees it."""

    programs = Bundle("programs")

    def __init__(self) -> None:
        super().__init__()
        self.live: list[Identity] = []

    def claims(self) -> dict[bytes, list[Claim]]:
        found: dict[bytes, list[Claim]] = {}
        for who in self.live:
            found.setdefault(who.vip, []).append(Claim(who.name, who.vip, who.uid))
        return found

    @rule(
        target=programs,
        name=st.none() | NAMES,
        ip=st.none() | st.integers(0, 5).map(lambda n: address.pack(f"10.0.1.{n}")),
        uid=USERS,
        seed=st.binary(min_size=1, max_size=1),
    )
    def start(self, name: str | None, ip: bytes | None, uid: int, seed: bytes) -> object:
        before = self.claims()
        request = {"name": name, "ip": ip, "tags": (), "uid": uid, "live": before, "network": NETWORK, "seed": seed}
        try:
            who = virtual_ip.assign(**request, shared=SHARED)  # type: ignore[arg-type]
        except Refusal:
            assert any(claim.uid != uid or claim.name == name for claims in before.values() for claim in claims)
            return multiple()
        # The same question has the same answer, on every host that knows the same.
        assert virtual_ip.assign(**request, shared=SHARED) == who  # type: ignore[arg-type]
        assert (who.name, who.uid) == (name, uid)
        assert ip is None or who.vip == ip
        assert who.named == (name is not None or ip is not None)
        if name is None and ip is None:
            assert who.vip not in before
        owners = {claim.uid for claim in before.get(who.vip, ())}
        assert not owners or uid in owners | {0} or name == "n1" or str(name).startswith("n2")
        self.live.append(who)
        return who

    @rule(who=consumes(programs))
    def end(self, who: Identity) -> None:
        self.live.remove(who)

    @invariant()
    def a_name_means_one_address(self) -> None:
        meant: dict[str, bytes] = {}
        for who in self.live:
            if who.name is not None:
                assert meant.setdefault(who.name, who.vip) == who.vip

    @invariant()
    def users_meet_under_shared_names_alone(self) -> None:
        for claims in self.claims().values():
            users = {claim.uid for claim in claims} - {0}
            if len(users) > 1:
                assert any(claim.name in ("n1", "n2") or str(claim.name).startswith("n2") for claim in claims)


TestLives = Lives.TestCase


def test_every_order_in_which_three_users_want_one_name_or_address() -> None:
    """Drawn lives seldom come to these."""
    wishes = [("n0", None), ("n1", None), (None, address.pack("10.0.1.1"))]
    for (name, ip), users in itertools.product(wishes, itertools.product([0, 1000, 1001], repeat=3)):
        lives = Lives()
        for uid in users:
            lives.start(name=name, ip=ip, uid=uid, seed=b"s")
        assert [who.uid for who in lives.live] == [uid for uid in users if uid in (0, users[0]) or name == "n1"]


ANY_TEXT = st.text(max_size=30) | st.from_regex(r"[A-Za-z0-9_.-]{1,30}", fullmatch=True)


@given(ANY_TEXT)
def test_check_name_is_idempotent_and_returns_a_dns_name(text: str) -> None:
    try:
        name = identity.check_name(text)
    except Refusal:
        return
    assert identity.check_name(name) == name
    assert identity.check_name(name.upper() + ".appswitch.") == name
    assert all(1 <= len(label) <= 63 for label in name.split("."))
    assert name.isascii()


@given(ANY_TEXT)
def test_checks_return_a_value_or_an_error_message(text: str) -> None:
    for check in (identity.check_address, virtual_ip.check_range, lambda one: identity.check_tags([one])):
        try:
            said: object = check(text)
        except Refusal as refusal:
            said = str(refusal)
        assert said


VALUES = st.text(st.characters(exclude_categories=["C", "Z"], exclude_characters=",="), min_size=1, max_size=5)


@given(st.lists(st.builds("{}={}".format, st.from_regex(r"[a-z.]{1,5}", fullmatch=True), VALUES), max_size=6))
def test_tags_are_a_sorted_set(texts: list[str]) -> None:
    tags = identity.check_tags(texts)
    assert {f"{key}={value}" for key, value in tags} == set(texts)
    assert list(tags) == sorted(set(tags))
    assert identity.check_tags(reversed(texts)) == tags


V4 = st.integers(1 << 24, 0xDFFFFFFF).map(lambda n: address.pack(str(ipaddress.IPv4Address(n))))
V6 = st.integers(1 << 96, (1 << 128) - 1).map(lambda n: n.to_bytes(16, "big"))
VIPS = (V4 | V6).filter(lambda a: not address.is_loopback(a) and not address.is_multicast(a))


@given(VIPS, VIPS)
def test_the_source_address_has_the_peers_family_and_routes_back(vip: bytes, peer: bytes) -> None:
    who = Identity("x", vip, (), 0)
    shown = who.source_for(peer)
    assert address.is_v4(shown) == address.is_v4(peer)
    if address.is_v4(vip) or address.is_v4(vip) == address.is_v4(peer):
        assert vip_and_destination(Identity("y", peer, (), 0), shown) == (vip, shown) or peer == shown


TAGS = st.lists(st.sampled_from("12"), unique=True).map(lambda g: tuple(("group", v) for v in sorted(g)))


@st.composite
def rows(draw: st.DrawFn, vip: bytes) -> Service:
    instance = draw(st.integers(1, 50))
    bound = draw(
        st.sampled_from([address.ANY, address.ANY4, address.LOOPBACK4, address.LOOPBACK6, vip]),
    )
    return Service(
        vip=vip,
        port=80,
        instance=instance,
        program=instance,
        name=draw(st.none() | st.just("web")),
        tags=draw(TAGS),
        bound=bound,
        dual=draw(st.booleans()) and bound == address.ANY,
        listener="l",
        real=("", 0),
        balance=draw(st.sampled_from(METHODS)),
        transport="auto",
        since=1.0,
        uid=0,
        cookie=instance,
        state=draw(st.sampled_from(["up", "draining"])),
        alone=draw(st.booleans()),
    )


@given(st.data())
def test_only_permitted_instances_are_reached(data: st.DataObject) -> None:
    vip = data.draw(VIPS)
    client = Identity("c", data.draw(st.sampled_from([vip]) | VIPS), data.draw(TAGS), 0)
    own = client.vip == vip
    destination = data.draw(
        st.sampled_from([vip, address.LOOPBACK4, address.LOOPBACK6, address.ANY4] if own else [vip])
    )
    found = data.draw(st.lists(rows(vip), max_size=5, unique_by=lambda row: row.program))
    check_decision(client, destination, found, own=own)


def test_every_kind_of_row_is_reached_only_by_permitted_clients() -> None:
    """Few drawn rows have just one thing against them."""
    vip, other = address.pack("10.0.1.1"), address.pack("10.0.1.2")
    plain = Service(vip, 80, 1, 1, "web", (), vip, False, "l", ("", 0), METHODS[0], "auto", 1.0, 0, 1)
    for bound, state, alone, tags, (source, destination) in itertools.product(
        [address.ANY, address.ANY4, address.LOOPBACK4, vip],
        ["up", "draining"],
        [False, True],
        [(), (("group", "1"),)],
        [(other, vip), (vip, vip), (vip, address.LOOPBACK4)],
    ):
        row = dataclasses.replace(plain, bound=bound, state=state, alone=alone, tags=tags, program=2)
        for found in ([], [row], [plain, row]):
            check_decision(Identity("c", source, (), 0), destination, found, own=source == vip)


def check_decision(client: Identity, destination: bytes, found: list[Service], *, own: bool) -> None:
    decision = resolve(client, destination, 80, found, Access())
    reached = decision.instances if isinstance(decision, Reach) else []
    for row in found:
        may = (
            (own or row.state == "up")
            and groups.check(client.tags, row.tags).allowed
            and (own or not (row.alone or address.is_loopback(row.bound)))
            and row.accepts(vip_and_destination(client, destination)[1])
        )
        assert (row in reached) == may
    if isinstance(decision, Reach):
        assert address.is_v4(decision.source) == address.is_v4(decision.destination)
        assert address.is_loopback(decision.source) == address.is_loopback(decision.destination)
    elif not found:
        assert isinstance(decision, Refuse)
