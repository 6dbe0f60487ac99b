"""Cluster membership and failure detection: SWIM with the Lifeguard extensions, in HashiCorp memberlist's wire format.

`core` makes every decision, without I/O, clock or randomness of its own. Its parts are `member_states`, `probes`,
`lifeguard`, `broadcasts`, `outbox` and `streams` (TCP exchanges). `node` runs it with asyncio timers and `sockets`,
configured by `settings`. The gossip also carries opaque "user messages" and state for its application, the "delegate".

`wire` encodes messages. `envelope` frames them for UDP and `stream_framing` for TCP, using `seal` (encryption) and
`lzw`. `sync` compares digests so that members exchange only what differs, and `checksums` finds out when they
should. `serf` implements Serf's user messages.
"""
