"""The ledger's decisions over time: its bound, the rotation of its authority, and the absence of ephemeral hosts."""

from collections import defaultdict
from random import Random

import pytest

from appswitch.cli.key_replacement import next_step
from appswitch.cluster.ring import MAX_REMOVED, Ring, name_of
from appswitch.features.secure.files import audit_log
from appswitch.features.secure.trust import absence, compaction, statements, succession
from appswitch.features.secure.trust.absence import AbsenceJudge
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest, issuer_id
from appswitch.features.secure.trust.ledger import ENFORCED, Ledger
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.features.secure.trust.statements import Checkpoint, HostEndpoint, HostRemoval

PLACE = HostEndpoint("10.0.0.1", 7942, b"session", False)


class World:
    """Hosts with a ledger each. "a" and "b" are admins."""

    def __init__(self, seed=0, names="abc"):
        self.random = Random(seed)
        self.admin = self.signer()
        self.signers, first = {}, Ledger(Authority.create(self.admin, "test"))
        first.add(statements.stage_statement(self.admin, ENFORCED))
        for name in names:
            self.certify(first, name)
        self.books = {name: Ledger(first.authority) for name in names}
        for book in self.books.values():
            book.merge(first.statements.values())

    def signer(self):
        return Signer(self.random.randbytes(32))

    def key(self, name):
        return self.signers[name].public

    def certify(self, book, name, token="", **keywords):
        signer = self.signers.setdefault(name, self.signer())
        book.add(
            book.certificate(self.admin, CertificateRequest(name, signer.public, signer.public), token, **keywords)
        )

    def sync(self, one, other):
        for source, target in ((one, other), (other, one)):
            assert self.books[target].merge([*self.books[source].statements.values()])[1] == 0


@pytest.mark.parametrize("seed", range(3))
def test_the_ledger_stays_small_and_forgets_no_removal(seed, monkeypatch):
    """Two admins admit, remove and compact, and hosts sync at random. "c" is away until the end."""
    monkeypatch.setattr(compaction, "MAX_FORMER", 3)
    monkeypatch.setattr(compaction, "RETAINED", 1)
    world = World(seed, "abcd")
    random, books = world.random, world.books
    for number in range(5):  # without an issuer, and with the same serials on both admins
        world.certify(books["ab"[number % 2]], f"old{number}")
    world.sync("a", "b")
    world.sync("a", "c")
    history, removed, known_removed = set(), set(), defaultdict(set)
    for step in range(110):
        book = books[name := random.choice("ab")]
        removable = sorted(book.members.keys() - books.keys())
        match random.choice(["join", "join", "remove", "remove", "remove", "sync", "compact"]):
            case "join":
                world.certify(book, f"n{step}", issuer=issuer_id(world.key(name)))
                book.add(book.endpoint_statement(world.signers[f"n{step}"], PLACE))
            case "remove" if removable:
                removed.add(victim := random.choice(removable))
                book.add(statements.removal(random.choice([world.admin, world.signers[victim]]), world.key(victim)))
            case "sync":
                world.sync(*random.sample("abd", 2))
            case "compact":
                if has_all := random.random() < 0.3:
                    world.sync("a", "b")
                before = dict(book.members)
                book.merge(compaction.compact(book, world.admin, world.key(name), 0, has_all_admins=has_all))
                assert book.members == before
        history.update(book.statements.values())
        for name, book in books.items():
            known_removed[name] |= {each for each in removed if book.is_removed(world.key(each))}
            assert not known_removed[name] & book.members.keys()
    for name in "abab":
        world.sync("a", "b")
        books[name].merge(compaction.compact(books[name], world.admin, world.key(name), 0, has_all_admins=True))
    for name in "bcd":
        world.sync("a", name)
    books["c"].merge(random.sample(sorted(history), len(history)))  # former hosts present all that they ever had
    assert len({book.digest for book in books.values()}) == 1
    assert books["c"].members.keys() == world.signers.keys() - removed
    assert len(books["c"].certified()) - len(books["c"].members) <= 8 < len(removed)
    assert len(books["c"].checkpoints) <= 4


def test_what_a_checkpoint_must_not_forget(monkeypatch):
    monkeypatch.setattr(compaction, "MAX_FORMER", 1)
    monkeypatch.setattr(compaction, "RETAINED", 1)
    world = World()
    book, other, own = world.books["a"], world.books["b"], world.key("a")
    world.certify(other, "twice", issuer=issuer_id(world.key("b")))
    for time, name in enumerate(["twice", "burning", "keeping", "last"]):
        world.certify(book, name, name, issuer=issuer_id(own))
        book.add(statements.removal(world.admin, world.key(name), HostRemoval(name == "keeping", time)))
    world.sync("a", "b")
    assert not compaction.droppable(other, world.key("b"), has_all_admins=True)  # "a" may have issued more
    book.add(book.endpoint_statement(world.signers["c"], PLACE))
    book.merge(compaction.compact(book, world.admin, own, 0, has_all_admins=True, tokens=["burning", "keeping"]))
    assert book.revoked_tokens() == {"burning"}
    world.sync("a", "b")
    assert sorted(other.members) == ["a", "b", "c"]  # the second certificate of "twice" is still removed
    for name in ("old1", "old2"):  # these name no issuer, so any admin may have issued more
        world.certify(other, name)
        other.add(statements.removal(world.admin, world.key(name)))
    assert not compaction.droppable(other, world.key("c"), has_all_admins=False)
    assert compaction.droppable(other, world.key("c"), has_all_admins=True)
    member = world.signers["c"]
    forged = [
        statements.checkpoint_statement(member, Checkpoint(b"", 99, frozenset())),
        statements.revocation(member, "any", 1),
        statements.proposal_statement(member, statements.RotationProposal(1, member.public, book.authority.der)),
    ]
    assert book.merge(forged) == (False, 3)


def test_who_follows_a_new_authority():
    world = World(names="abcd")
    book, old, new = world.books["a"], world.books["a"].authority, world.signer()
    world.certify(book, "e", "token", absence=60)
    assert succession.obstacle(book, "abe", "b", force=False) is None
    assert "do not answer (c)" in succession.obstacle(book, "abe", "bc", force=False)
    assert "most hosts are away" in succession.obstacle(book, "ab", "b", force=False)
    assert succession.obstacle(book, "a", "bc", force=True) is None
    after = succession.next_ledger(book, Authority.create(new, "test 2"), new, world.key("a"), [*map(world.key, "abe")])
    assert after.members["e"]._replace(serial=0, der=b"", issuer=b"") == book.members["e"]._replace(serial=0, der=b"")
    chain, offered = (
        [succession.announce(book, world.admin, after, "root", "a").statement],
        [*after.statements.values()],
    )
    [step], followed = succession.follow(old, world.key("b"), chain, offered)
    assert (step.away, followed.digest) == (["c", "d"], after.digest)
    assert succession.follow(old, world.key("c"), chain, [])[1] is None
    by_old_key = [statements.removal(world.admin, world.key("b")), *book.about(world.key("c"))]
    assert followed.merge(by_old_key) == (False, 2)
    for current, successions, given in (
        (after.authority, chain, offered),  # the old key cannot replace the new one
        (old, [chain[0][:-64] + world.signers["b"].sign(b"appswitch statement 1\0", chain[0][:-64])], offered),
        (old, chain, [each for each in offered if each[:1] != statements.STAGE]),  # it would stop enforcing
    ):
        with pytest.raises(Untrusted):
            succession.follow(current, world.key("b"), successions, given)


@pytest.mark.parametrize(
    ("permanent", "phases", "expected"),
    [
        ("", [(11, "xy", "")], "z"),
        ("", [(9, "xy", ""), (1, "xyz", ""), (9, "xy", "")], ""),
        ("", [(99, "", "")], ""),  # cut off
        ("", [(99, "x", "")], ""),  # with a minority
        ("", [(9, "xy", ""), (1, "", ""), (9, "xy", "")], ""),  # it starts again after an interruption
        ("", [(1, "xy", ""), (-99, "xy", ""), (9, "xy", "")], ""),  # asleep
        ("", [(1, "", "xyz"), (11, "", "")], "xyz"),  # all have shut down
        ("", [(1, "", "xy"), (99, "", "")], ""),
        ("", [(212, "x", "")], "yz"),  # a lasting minority
        ("", [(300, "", "")], ""),
        ("b", [(11, "b", "")], "xyz"),
        ("b", [(11, "xyz", "")], ""),
        ("bcd", [(99, "b", "")], ""),
    ],
)
def test_absence_counts_only_while_the_admin_is_in_contact(permanent, phases, expected, monkeypatch):
    """Each phase has its seconds (negative for a gap), and the members that are live and that have left."""
    monkeypatch.setattr(absence, "MINORITY_DELAY", 200)
    world, now = World(names="a"), 0
    book = world.books["a"]
    for name in permanent + "xyz":
        world.certify(book, name, absence=10 * (name in "xyz"))
    judge = AbsenceJudge(book, world.key("a"))
    for seconds, live, left in phases:
        for _ in range(max(seconds, 1)):
            now += max(1, -seconds)
            due = judge.observe(now, set(live), set(left))
    assert "".join(host.name for host in due) == expected
    assert judge.confirm(now, set(live), ()) == due
    assert "z" not in [host.name for host in judge.confirm(now, set(live), ["z"])]  # another member sees it
    assert not live or not judge.confirm(now, (), ())  # it was cut off a moment ago


def test_hosts_that_fail_faster_than_they_are_removed_do_not_become_a_majority():
    world = World(names="a")
    book = world.books["a"]
    judge = AbsenceJudge(book, world.key("a"))
    for now in range(16):
        world.certify(book, f"n{now}", "token", absence=10)
        judge.observe(now, {f"n{now}"}, ())
        due = judge.observe(now + 0.5, {f"n{now}"}, ())
    assert [host.name for host in due] == [f"n{number}" for number in range(5)]


def test_two_admins_replace_the_keys_at_once():
    for seed in range(40):
        random = Random(seed)
        rings = dict.fromkeys("ab", Ring.initial(bytes(32)))
        commands = {name: (None, random.randbytes(32)) for name in rings}
        all_exposed = set()
        while commands:
            exposed, secret = commands[name := random.choice(sorted(commands))]
            all_exposed.update(exposed := exposed or rings[name].names)
            commands[name] = exposed, secret
            match next_step(rings[name].names, exposed, name_of(secret)):
                case None:
                    del commands[name]
                case "add", _:
                    rings[name] = rings[name].add(secret)
                case action, key:
                    rings[name] = getattr(rings[name], action)(key)
            if random.random() < 0.7:
                rings = dict.fromkeys("ab", rings["a"].merge(rings["b"]))
        assert not all_exposed & {*rings["a"].merge(rings["b"]).names}, seed


def test_a_host_that_was_away_for_long_brings_no_key_back():
    ring = away = Ring.initial(bytes(32))
    for number in range(1, MAX_REMOVED + 4):
        ring = ring.add(secret := bytes([number]) * 32).use(name_of(secret)).remove(ring.primary)
    assert ring.merge(away) == away.merge(ring) == ring


def test_the_audit_log_is_bounded_and_refusals_displace_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(audit_log, "MAX_FILE_SIZE", 1000)
    path = f"{tmp_path}/cluster.json"
    audit_log.record(path, [audit_log.AuditEntry(audit_log.REMOVED, "a\nb")])
    with open(tmp_path / "audit.log", "a") as file:
        file.write('\n{"time": "cut sho')
    audit_log.record(path, [audit_log.AuditEntry(audit_log.JOINED, "c")])
    for _ in range(30):
        audit_log.record(path, [audit_log.AuditEntry(audit_log.REFUSED, "x" * 5000)], quiet=True)
    assert [entry["subject"] for entry in audit_log.read(path)[:2]] == ["a\nb", "c"]
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 4000


def test_all_hosts_retain_the_same_latest_revocations(monkeypatch):
    monkeypatch.setattr("appswitch.features.secure.trust.ledger.MAX_REVOCATIONS", 3)
    world = World()
    revocations = [statements.revocation(world.admin, f"token{time}", time) for time in range(8)]
    for book in world.books.values():
        book.merge(world.random.sample(revocations * 2, 16))
        assert book.revoked_tokens() == {"token5", "token6", "token7"}
