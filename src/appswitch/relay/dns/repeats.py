"""Answers repeated DNS queries on a device with stored packets: from `replies.py`, or in the kernel (`offload.py`).

Each packet is a copy of an answer in `recent_answers.py`, and expires or is dropped with it. Sending a copy neither
grants an outside address nor records its name. So the copies are also dropped when either would be needed again.
"""

import logging
import os
from collections import Counter

from appswitch.dns import message as dns
from appswitch.dns.forward import Stats
from appswitch.dns.resolv_conf import ResolvConf
from appswitch.linux import features
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network import device
from appswitch.relay.dns.queries import DnsQueries
from appswitch.relay.dns.recent_answers import FROM_SERVER, FROM_TABLE, StoredAnswers
from appswitch.relay.dns.recording import addresses_in
from appswitch.relay.dns.replies import MESSAGE_OFFSET, CachedReply, DnsReplyCache, is_query
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict
lazy from appswitch.relay.dns.hosts_cache import HostsCache
lazy from appswitch.relay.dns.offload import DnsOffload

#: Cached replies after which a program's lookups move into the kernel. For fewer, that would cost more than it saves.
OFFLOAD_AFTER = 64
#: Seconds for which replies with an address are not cached after its name has changed. Without this pause, a client
#: that alternates between two names of one address would empty the cache with each lookup.
_RENAME_PAUSE = 1.0
_MAX_ADDRESSES = 4096

log = logging.getLogger("appswitch.relay")


class DnsRepeats:
    def __init__(self, loop: EventLoop, table: Table, stats: Stats, queries: DnsQueries) -> None:
        self._loop = loop
        self._table = table
        self._stats = stats
        self._views = queries.views
        self._resolver_file = queries.resolver_file
        self._checked_conf: ResolvConf | None = None
        self._recent = queries.recent
        self._recording = queries.recording
        self._cache = DnsReplyCache(table.version)
        self._cache_hits = Counter[int]()  # by program
        self._repeats_outside = not features.left_out(features.DNS_REPEATS)
        self._can_offload = os.geteuid() == 0 and not features.left_out(features.UDP_OFFLOAD)
        self._offload: DnsOffload | None = None
        self._hosts_caches: dict[int, HostsCache] = {}
        #: Until when an outside address is in a cached reply, and until when it must not be, by client and address.
        self._cached_until: dict[tuple[str, bytes], float] = {}
        self._paused_until = BoundedDict[tuple[str, bytes], float](_MAX_ADDRESSES)
        self._recent.on_clear = self._clear
        self._recording.on_name_change = self._on_name_change

    def open_hosts_cache(self, program: RelayProgram, writer: int) -> None:
        """Take ownership of the socket for a program's `--hosts-cache`, until `detach`."""

        self._hosts_caches[program.id] = HostsCache(self._loop, self._table, self._views, program, writer)

    def detach(self, program: RelayProgram) -> None:
        self._cache_hits.pop(program.id, None)
        if hosts_cache := self._hosts_caches.pop(program.id, None):
            hosts_cache.close()
        if self._offload is not None:
            self._offload.detach(program)

    def close(self) -> None:
        if self._offload is not None:
            self._offload.close()

    # ---- Storing and dropping replies ----

    def remember(self, program: RelayProgram, packet: packets.Packet) -> None:
        """Cache the reply to a packet that has just been answered, if its answer may be reused."""
        if len(packet.payloads) != 1 or not is_query(packet.raw):
            return
        [query] = packet.payloads
        stored = self._recent.store.find(program.id, packets.table_form(packet.destination), query, self._loop.now())
        if stored is None:
            return
        is_outside = stored.counters == FROM_SERVER
        if is_outside and not (self._repeats_outside and self._track_addresses(program, stored)):
            return
        built = {answer: packets.udp_reply(packet, query[:2] + answer) for answer in set(stored.answers)}
        replies = [reply for answer in stored.answers if (reply := built[answer])]
        self._cache.put(program.id, packet.raw, replies, stored.expires_at, is_outside=is_outside)

    def _track_addresses(self, program: RelayProgram, stored: StoredAnswers) -> bool:
        """Note the addresses of a server's answers for `_on_name_change`. Return False if they must not be cached."""
        addresses, *other_sets = {frozenset(addresses_in(answer)) for answer in stored.answers}
        if other_sets or program.identity is None:  # only the last answer's addresses are known to have its name
            return False
        keys = [(program.identity.label, address) for address in addresses]
        if any(self._paused_until.get(key, 0.0) > self._loop.now() for key in keys):
            return False
        if len(self._cached_until) >= _MAX_ADDRESSES:
            self._clear()
        for key in keys:
            self._cached_until[key] = max(stored.expires_at, self._cached_until.get(key, 0.0))
        return True

    def _on_name_change(self, client: str, address: bytes) -> None:
        """Drop the replies if one has this address, so that the next lookup of its name is recorded again."""
        now = self._loop.now()
        if self._cached_until.pop((client, address), 0.0) > now:
            self._paused_until[client, address] = now + _RENAME_PAUSE
            self._clear()

    def _clear(self) -> None:
        self._cache.clear()
        self._cached_until.clear()
        self._recording.forget_offloaded()
        if self._offload is not None:
            self._offload.clear()

    # ---- Sending replies ----

    def answer(self, program: RelayProgram, frame: bytes) -> bool:
        """Answer a frame with a cached reply. Return False if there is none."""
        query = frame[device.PREFIX_SIZE[program.kind] :]
        if (cached := self._cache.get(program.id, query)) is None:
            return False
        if cached.is_outside and (cached.expires_at <= self._loop.now() or self._have_resolvers_changed()):
            return False
        for counter in FROM_SERVER if cached.is_outside else FROM_TABLE:
            self._stats.add(counter)
        reply = cached.next_for(query)
        program.write(reply)
        answer = reply[MESSAGE_OFFSET:]
        self._recording.record_table_answer(program, query[MESSAGE_OFFSET:], answer)
        if (self._can_offload or self._hosts_caches) and not dns.rcode(answer):  # errors stay here, to be recorded
            self._on_success(program, query, reply, cached)
        return True

    def _have_resolvers_changed(self) -> bool:
        """Return whether the host's resolv.conf has changed. In that case all replies are dropped."""
        if (conf := self._resolver_file.refresh()) is self._checked_conf:
            return False
        self._checked_conf = conf
        return self._recent.refresh()

    def _on_success(self, program: RelayProgram, query: bytes, reply: bytes, cached: CachedReply) -> None:
        """Count a repeated lookup, and move a frequent one into the program's /etc/hosts or into the kernel."""
        hosts_cache = None if cached.is_outside else self._hosts_caches.get(program.id)
        if hosts_cache and hosts_cache.count(query[MESSAGE_OFFSET:]):
            return  # in the kernel, its queries would not be counted
        if cached.varies or program.container is not None or program.kind not in device.TUNTAP_KINDS:
            return
        self._cache_hits[program.id] += 1
        if self._cache_hits[program.id] < OFFLOAD_AFTER or (offload := self._open_offload()) is None:
            return
        if cached.is_outside and not offload.watch_resolvers(self._resolver_file.host_path):
            return
        version = self._cache.version
        if offload.put(program, query, reply, version, cached.expires_at, is_outside=cached.is_outside):
            self._recording.note_offloaded(program, query[MESSAGE_OFFSET:], version, cached.expires_at)

    def _open_offload(self) -> DnsOffload | None:
        if self._offload is None and self._can_offload:
            try:
                self._offload = DnsOffload(self._loop, self._table, self._stats)
            except (OSError, RuntimeError) as error:
                log.info("all DNS queries go through the relay: %s", error)
                self._can_offload = False
        return self._offload
