"""Lists everything that AppSwitch stores or sends, and defines the version numbers of the formats that have one.

Processes of different releases meet in three ways: `up --upgrade` takes over the state of any earlier release, a
command may talk to an older switch, and the hosts of a cluster are upgraded one at a time. A format without a number
may therefore only gain fields or kinds that older readers ignore. Whatever they would misread needs a new number here,
or a capability (model/capabilities.py).

Each line has the format, the first release that wrote it, its version constant if it has one, and its reader.

Files that outlive a switch:

    cluster.json             0.1.0                       router/membership.py
    its missing hosts        0.6.0                       router/membership.py
    policy.json              0.2.0   POLICY_FILE         switch/policy/history.py
    trust.json               0.3.0   TRUST_FILES         features/secure/files/trust_file.py
    reservations.json        0.4.0   RESERVATIONS_FILE   features/secure/files/reservation_file.py
    `trust export`           0.3.0                       features/secure/trust/certificates.py
    the audit log            0.4.0                       features/secure/files/audit_log.py
    unserved programs        0.2.0                       switch/unserved_programs.py
    an application's state   0.3.0                       features/apps/state.py
    its env files            0.4.0                       features/apps/state.py
    remembered host ports    0.4.0                       features/apps/host_ports.py
    a copy's origin          0.5.0                       features/apps/state.py
    its application          0.9.0                       features/apps/state.py
    links to state homes     0.5.0                       control/state_homes.py
    the runtime's settings   0.2.0                       features/containers/install.py, native/container/runc.c
    compose.json             0.5.0   COMPOSE_FILE        features/containers/supervisor/local_services.py
    an application's sandbox 0.5.0   SANDBOX_FILE        features/apps/sandbox/store.py
    the sandbox of a link    0.6.0   SANDBOX_FILE        features/apps/sandbox/store.py
    a host's set of parts    0.6.0   PART_SET_FILE       features/apps/part_set.py
    part-hosts.json          0.6.0   PART_HOSTS_FILE     features/apps/supervisor/part_hosts.py
    labels from an image     0.5.0   LABELS_FILE         features/containers/engines/saved_labels.py
    a profile's home's name  0.6.0                       model/options/profile.py
    the links of a home      0.6.0                       features/sandbox/launch/lasting_home.py
    browser.json             0.9.0                       features/apps/browse/profiles.py
    a remembered command     0.9.0   COMMAND_FILE        cli/commands/app/remembered_commands.py
    a sandbox's command      0.9.0                       features/apps/sandbox/store.py
    a running copy's command 0.9.0                       features/apps/state.py
    the choice of --docker   0.9.0   DOCKER_OPTION_FILE  cli/commands/app/docker.py
    a copy's Docker token    0.9.0                       features/docker/identity.py
    its record               0.9.0                       features/docker/identity.py
    its labels and prefix    0.9.0                       features/docker/names.py
    the containers it used   0.9.0                       features/docker/usage.py
    its Docker status        0.9.0                       features/apps/docker_status.py

The state of a running switch, which outlives its processes. `STATE` is the version of all of it:

    the keeper's documents   0.1.0   switch/fd_store.py, switch/registry.py
    counts of filters        0.9.0   switch/registry.py
    the standby's snapshot   0.3.0   switch/standby/snapshot.py
    its policy ID and grants 0.7.0   switch/standby/access.py
    its holds                0.8.0   switch/standby/holds.py
    service table            0.1.0   table/store.py, table/codec.py
    holds                    0.8.0   table/holds.py
    applications of copies   0.9.0   model/apps/focus.py
    grants                   0.4.0   table/outside/grants.py
    injected faults          0.5.0   table/faults.py
    counters                 0.1.0   table/telemetry/counters.py
    flows and events         0.2.0   table/telemetry/history.py
    ends of connections      0.1.0   table/connections/ends.py
    their index              0.4.0   table/connections/end_index.py
    their socket options     0.4.0   table/connections/option_sets.py
    a worker's open calls    0.1.0   trap/recovery/pending_installs.py
    connects held by faults  0.6.0   trap/recovery/call_state.py, features/kernel/worker/programs.py
    round-robin positions    0.3.0   trap/decisions.py
    touched socket options   0.4.0   trap/recovery/touched_log.py
    the relay's pins         0.3.0   relay/recovery/pins.py
    the relay's journal      0.4.0   relay/recovery/journal.py
    open DNS queries         0.4.0   relay/recovery/open_queries.py
    expiries of leases       0.6.0   table/cluster/lease_expiries.py
    ID of the offload token  0.6.0   table/offload_token.py
    Landlock domains         0.5.0   trap/calls/landlock.py
    ports of hostnames       0.7.0   trap/addresses/hostname_ports.py
    the transport no-unix    0.9.0   trap/options.py
    holds of host ports      0.9.0   linux/sockets/handshake_hold.py
    counts of listeners      0.8.0   trap/listeners/user_counts.py
    links of deferring ports 0.9.0   trap/listeners/listener_options.py
    a listener's own address 0.9.0   trap/listeners/listener_options.py
    deferred connections     0.9.0   trap/recovery/handover.py
    marks of singletons      0.8.0   peer/singleton_mark.py
    their inode numbers      0.9.0   peer/singleton_mark.py
    links to gates           0.7.0   features/kernel/worker/gate_links.py
    BPF maps                 0.3.0   features/kernel/layout.py

Between the processes of one host:

    control protocol         0.1.0                       control/wire.py, control/requests.py
    check of a part's claims 0.9.0                       control/requests.py
    HTTP API                 0.2.0                       switch/api/documents.py
    channel messages         0.1.0                       channel/codec.py, channel/messages.py
    worker and relay         0.2.0                       model/cluster/relay_messages.py
    worker and tracer        0.3.0                       channel/tracer_protocol.py
    worker and signal tracer 0.5.0                       channel/signal_tracer_protocol.py
    its reviews and pauses   0.9.0                       channel/signal_tracer_protocol.py
    notices for a runner     0.4.0                       channel/notices.py
    a command and its runner 0.3.0                       features/apps/runner/server.py
    a runner's variables     0.9.0                       features/apps/runner/server.py
    its switch's owner       0.9.0                       features/apps/runner/server.py
    a sandbox and its runner 0.5.0                       features/apps/runner/sandbox_requests.py
    a command and a window   0.9.0                       features/apps/browse/proxy.py
    its proxy and dialer     0.9.0                       features/apps/browse/dialer.py
    runner and Docker proxy  0.9.0                       features/docker/link.py
    a forwarder's job        0.7.0                       features/forward/job.py
    its health reports       0.7.0                       model/options/health.py
    container runtime        0.2.0   CONTAINER_RUNTIME   features/containers/runtime/operations.py

Between hosts:

    join token               0.1.0                       cluster/token.py
    gossip                   0.1.0   GOSSIP_ENCRYPTION   gossip/wire.py, gossip/seal.py
    Serf's messages          0.1.0   SERF_PROTOCOLS      gossip/serf.py
    replicated rows          0.1.0                       cluster/wire.py
    forgotten hosts          0.6.0                       router/members.py
    notice of an upgrade     0.6.0                       switch/supervisor/upgrade.py
    parts and singletons     0.6.0                       model/apps/singletons.py
    blocks of UDP ports      0.8.0                       model/serving/port_blocks.py
    checksum in an ack       0.5.0                       gossip/checksums.py
    connection header        0.1.0                       header/connection.py
    datagram header          0.1.0   DATAGRAM            header/datagram.py
    query to connect back    0.7.0                       router/reachability.py
    query for holds          0.8.0                       router/earlier_holds.py
    stopped claims           0.8.0                       table/holds.py
    query for open sockets   0.6.0                       relay/other_hosts/socket_queries.py
    probes of a path's MTU   0.8.0                       relay/other_hosts/path_limits.py
    query for a ping         0.8.0                       relay/ping/other_hosts.py
    refusal leases           0.6.0                       model/cluster/refusal_lease.py
    egress handshake         0.2.0                       header/egress.py
    a forwarder's tunnel     0.7.0   FORWARD_TUNNEL      features/forward/protocol.py
    signed statements        0.3.0                       features/secure/trust/statements.py

Two formats without a number have changed. Since 0.2.0, the connection header has the client's `Party`. Since 0.4.0,
the cluster.json of a secure member has `secure_seeds` in place of `seeds`, so that versions up to 0.2.0 refuse it.
"""

# The versions of stored files. Every later release must read each of them: tests/unit/stored has the fixtures.
POLICY_FILE = 1
#: Both have the same keys. Format 2 may have checkpoints, revocations, proposals and tokens for ephemeral hosts.
TRUST_FILES = (1, 2)
RESERVATIONS_FILE = 1
SANDBOX_FILE = 1
COMPOSE_FILE = 1
LABELS_FILE = 1
PART_SET_FILE = 1
PART_HOSTS_FILE = 1
COMMAND_FILE = 1
DOCKER_OPTION_FILE = 1

#: The format of the keeper's documents, and of everything in the run directory that outlives a process: the table,
#: `state/`, `stats/`, and the connections in listeners' queues. Increment it when the previous version could not read
#: them.
#: 1 (0.1.0): the first.
#: 2: a queued connection may contain one byte of ours (peer/handoff.py).
#: 3 (0.2.0): programs have health checks and publish at gateways; the table has records, marks and a policy.
#: 4: workers store an epoll for each server.
#: 5: programs have opened ports and links.
#: 6 (0.3.0): programs have generators other than seccomp.
#: 7 (0.4.0): the kernel generator has a map of listeners, and workers store their backstops.
#: 8 (0.5.0): programs have `restart_calls`, and their filters trap ptrace(2). They may have proxies.
#: 9 (0.6.0): stored sockets may be in wrappers (linux/sockets/wrapped.py). Programs may have `wait_in_background`.
#: 10 (0.7.0): programs may have `health_cut`. Their filters trap landlock_create_ruleset(2), and their stored
#: Landlock domains have ports for each right. Ends may have the kind KERNEL, and the flag `leads_outside`. The
#: standby's snapshot has the touched socket options, and the rows of UDP ports. Ends may have a `substitute_port`,
#: in bytes that were zero before, and workers store the ports of hostnames.
#: Programs may have a TAP device, `direct_dns` and `outside_links`.
#: 11: programs may have `trap_epoll`, and their filters then trap epoll_ctl(2). They may have `io_uring`, and their
#: filters trap io_uring_setup(2).
#: 12 (0.9.0): programs' filters trap SO_ACCEPTCONN and the attachment of a socket filter. Workers pass on deferred
#: connections.
STATE = 12
#: The earlier formats that this version can take over.
EARLIER_STATES = (1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)

#: The protocol with the two programs in native/container, unchanged since 0.2.0. runc.c has the same number.
CONTAINER_RUNTIME = 1

#: memberlist's encryption version, in all releases.
GOSSIP_ENCRYPTION = 1
#: The versions of Serf's delegate protocol, in all releases: minimum, maximum and current.
SERF_PROTOCOLS = (2, 5, 4)
#: All releases read and write this header.
DATAGRAM = 1
#: Since 0.2.0, for hosts that support policies: the header also has the client's `Party`.
DATAGRAM_WITH_PARTY = 2
#: In the greeting of `appswitch forward --via`, since 0.7.0. Both ends must have the same.
FORWARD_TUNNEL = 1
