"""A Merkle tree over versioned items, with which two members find their few differences cheaply (Merkle, 1987).

An item's path is the hexadecimal hash of its key, and a tree node holds all items whose paths share a prefix. The
initiator sends its root digest. Where digests differ, the responder returns those of the node's 16 children, or the
items themselves if they are few; and so on, one level per round trip. Each comparison has a new salt, so an accidental
collision does not repeat and an attacker cannot prepare one. sync.py uses this.
"""

import functools
import hashlib
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from appswitch.cluster.gossip.wire import malformed

#: The sizes of a digest and of a salt, in bytes.
DIGEST_SIZE = SALT_SIZE = 8
#: The hexadecimal digits in a path, and therefore the maximum depth of the tree.
DEPTH = 8
#: A node with at most this many items is answered with its items, not with its children's digests.
MAX_LEAF_ITEMS = 16
#: The maximum number of nodes in one request. If more differ, exchanging full states is cheaper.
MAX_NODES = 256
_DIGITS = "0123456789abcdef"


@dataclass(frozen=True, slots=True)
class VersionedItem:
    """A named, versioned entry. `realm` is the namespace of `name`. `version` has at most 255 bytes."""

    realm: int
    name: str
    version: bytes

    @property
    def path(self) -> str:
        return _path(self.realm, self.name)

    def packed(self) -> bytes:
        """Return an unambiguous encoding of the item, for hashing."""
        name = self.name.encode()
        return bytes([self.realm, len(name)]) + name + bytes([len(self.version)]) + self.version


@functools.lru_cache(1 << 16)
def _path(realm: int, name: str) -> str:
    return hashlib.blake2b(bytes([realm]) + name.encode(), digest_size=DEPTH // 2).hexdigest()


NodeAnswer = None | tuple[bytes, ...] | tuple[VersionedItem, ...]
"""The answer about one tree node: None if the digests are equal, else its children's digests or its items."""


class Tree:
    """A Merkle tree over items with distinct keys. A node is identified by its path prefix."""

    def __init__(self, salt: bytes, items: Iterable[VersionedItem]) -> None:
        self._salt = salt
        entries = sorted((item.path, item.packed(), item) for item in items)
        self._paths = [path for path, _, _ in entries]
        self._packed = [packed for _, packed, _ in entries]
        self._items = [item for _, _, item in entries]

    def _slice_of(self, prefix: str) -> slice:
        """Return the range of the items below a node. "g" sorts after every hexadecimal digit."""
        return slice(bisect_left(self._paths, prefix), bisect_left(self._paths, prefix + "g"))

    def items(self, prefix: str) -> tuple[VersionedItem, ...]:
        return tuple(self._items[self._slice_of(prefix)])

    def digest(self, prefix: str) -> bytes:
        packed_items = b"".join(self._packed[self._slice_of(prefix)])
        return hashlib.blake2b(packed_items, digest_size=DIGEST_SIZE, key=self._salt).digest()

    def answer(self, prefix: str, digest: bytes) -> NodeAnswer:
        """Return the answer to a peer that has `digest` for the node `prefix`."""
        if digest == self.digest(prefix):
            return None
        span = self._slice_of(prefix)
        if len(prefix) == DEPTH or span.stop - span.start <= MAX_LEAF_ITEMS:
            return tuple(self._items[span])
        return tuple(self.digest(prefix + digit) for digit in _DIGITS)


class Comparison:
    """The initiator's side of a comparison: the nodes to ask about next, and the differences found so far."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._prefixes = [""]
        #: Maps (realm, name) to our version and the peer's. None means that this side lacks the item.
        self.differing: dict[tuple[int, str], tuple[bytes | None, bytes | None]] = {}

    @property
    def is_too_large(self) -> bool:
        """Whether so many nodes differ that exchanging full states is cheaper."""
        return len(self._prefixes) > MAX_NODES

    def question(self) -> list[tuple[str, bytes]]:
        """Return the nodes to ask about, with our digests. The list is empty when the comparison is complete."""
        return [(prefix, self._tree.digest(prefix)) for prefix in self._prefixes]

    def on_answer(self, nodes: Sequence[NodeAnswer]) -> None:
        """Process the peer's answer for each node of the last question. Raises Rejected if it is malformed."""
        if len(nodes) != len(self._prefixes):
            raise malformed("an answer about other nodes")
        deeper: list[str] = []
        for prefix, node in zip(self._prefixes, nodes, strict=True):
            if node and isinstance(node[0], bytes):
                if len(prefix) == DEPTH:
                    raise malformed("a tree that does not end")
                children = zip(_DIGITS, node, strict=True)
                deeper += [prefix + digit for digit, digest in children if digest != self._tree.digest(prefix + digit)]
            elif node is not None:
                self._compare(prefix, [item for item in node if isinstance(item, VersionedItem)])
        self._prefixes = deeper

    def _compare(self, prefix: str, items: Iterable[VersionedItem]) -> None:
        ours = {(item.realm, item.name): item.version for item in self._tree.items(prefix)}
        theirs: dict[tuple[int, str], bytes] = {}
        for item in items:
            if not item.path.startswith(prefix) or (item.realm, item.name) in theirs:
                raise malformed("an item that does not belong there")
            theirs[item.realm, item.name] = item.version
        for key in dict.fromkeys([*ours, *theirs]):
            if ours.get(key) != theirs.get(key):
                self.differing[key] = ours.get(key), theirs.get(key)
