"""Lists everything that AppSwitch stores or sends, and defines the version numbers of the formats that have one.

Files that outlive a switch open in every later release. Everything else is shared only with the previous and the next
release (`util/release.py`). A format without a number may only gain fields or kinds that the previous release ignores.
Whatever that would misread needs a new number here, or an adapter in `util/previous_release.py`.

Each line has the format, its version constant if it has one, and its reader. A file also has its first release.

Files that outlive a switch:

    cluster.json             0.1.0                       cluster/router/membership.py
    its missing hosts        0.6.0                       cluster/router/membership.py
    policy.json              0.2.0   POLICY_FILE         switch/policy/history.py
    trust.json               0.3.0   TRUST_FILES         features/secure/files/trust_file.py
    reservations.json        0.4.0   RESERVATIONS_FILE   features/secure/files/reservation_file.py
    `trust export`           0.3.0                       features/secure/trust/certificates.py
    the audit log            0.4.0                       features/secure/files/audit_log.py
    unserved programs        0.2.0                       switch/unserved_programs.py
    an application's state   0.3.0                       app/store/state.py
    its env files            0.4.0                       app/store/earlier_files.py
    remembered host ports    0.4.0                       app/store/earlier_files.py
    a copy's origin          0.5.0                       app/store/earlier_files.py
    its application          0.9.0                       app/store/earlier_files.py
    links to state homes     0.5.0                       control/state_homes.py
    the runtime's settings   0.2.0                       features/containers/install.py, native/container/runc.c
    compose.json             0.5.0   COMPOSE_FILE        features/containers/supervisor/local_services.py
    an application's sandbox 0.5.0   SANDBOX_FILE        app/sandbox/store.py
    the sandbox of a link    0.6.0   SANDBOX_FILE        app/sandbox/store.py
    a host's set of parts    0.6.0   PART_SET_FILE       app/store/part_set.py
    part-hosts.json          0.6.0   PART_HOSTS_FILE     features/apps/supervisor/part_hosts.py
    labels from an image     0.5.0   LABELS_FILE         features/containers/engines/saved_labels.py
    a profile's home's name  0.6.0                       model/options/profile.py
    the record of a home     0.10.0  HOME_RECORD         model/sandbox/home_records.py
    the links of a home      0.6.0                       features/sandbox/launch/lasting_home.py
    browser.json             0.9.0                       app/browse/profiles.py
    a remembered command     0.9.0   COMMAND_FILE        app/store/earlier_files.py
    a copy's record          0.10.0  COPY_FILE           app/store/records.py
    a repository's settings  0.10.0  REPOSITORY_FILE     app/store/settings.py
    a copy's link to TMPDIR  0.10.0                      app/store/temporary_folder.py
    a sandbox's command      0.9.0                       app/sandbox/store.py
    a running copy's command 0.9.0                       app/store/earlier_files.py
    the choice of --docker   0.9.0   DOCKER_OPTION_FILE  app/store/earlier_files.py
    a copy's Docker token    0.9.0                       app/store/checkouts.py
    its record               0.9.0                       app/store/earlier_files.py
    its labels and prefix    0.9.0                       features/docker/names.py
    its private image tags   0.10.0                      features/docker/images/tags.py
    its long names           0.10.0                      features/docker/names.py
    its label of subnets     0.10.0                      features/docker/subnets.py
    its label of a socket    0.10.0                      features/docker/socket_mounts.py
    its label of a doorway   0.10.0                      features/docker/gateway_routes.py
    its ledger of volumes    0.10.0  VOLUMES_FILE        features/docker/seeding/ledger.py
    the containers it used   0.9.0                       features/docker/usage.py
    its Docker status        0.9.0                       app/store/docker_status.py

The state of a running switch, which outlives its processes. `STATE` is the version of all of it:

    the keeper's documents   switch/fd_store.py, switch/registry.py
    the standby's snapshot   switch/standby/snapshot.py
    its policy ID and grants switch/standby/access.py
    its holds                switch/standby/holds.py
    service table            table/store.py, table/codec.py
    holds                    table/holds.py
    applications of copies   model/apps/focus.py
    grants                   table/outside/grants.py
    injected faults          table/faults.py
    counters                 table/telemetry/counters.py
    flows and events         table/telemetry/history.py
    ends of connections      table/connections/ends.py
    their index              table/connections/end_index.py
    their socket options     table/connections/option_sets.py
    records of calls         trap/generators/call_records.py
    a worker's open calls    trap/recovery/pending_installs.py
    suspended connects       trap/recovery/restart.py, features/kernel/worker/programs.py
    round-robin positions    trap/decisions.py
    touched socket options   trap/recovery/touched_log.py
    the relay's pins         relay/recovery/pins.py
    the relay's journal      relay/recovery/journal.py
    open DNS queries         relay/recovery/open_queries.py
    expiries of leases       table/cluster/lease_expiries.py
    ID of the offload token  table/offload_token.py
    Landlock domains         trap/calls/landlock.py
    ports of hostnames       trap/addresses/hostname_ports.py
    pauses of host ports     linux/sockets/handshake_pause.py
    filters of clients' FINs linux/sockets/fin_filter.py
    counts of listeners      trap/listeners/user_counts.py
    links of deferring ports trap/listeners/listener_options.py
    deferred connections     trap/recovery/handover.py
    clients without a route  features/apps/worker/localhost_routing.py, features/apps/worker/program_urls.py
    marks of singletons      peer/singleton_mark.py
    links to gates           features/kernel/worker/gate_links.py
    BPF maps                 features/kernel/layout.py

Between the processes of one host:

    control protocol                             control/wire.py, control/requests.py
    HTTP API                                     switch/api/documents.py
    channel messages                             control/channel/codec.py, control/channel/messages.py
    worker and relay                             model/cluster/relay_messages.py
    worker and tracer                            control/channel/tracer_protocol.py
    worker and signal tracer                     control/channel/signal_tracer_protocol.py
    notices for a runner                         control/channel/notices.py
    a command and its runner                     app/runner/server.py
    a sandbox and its runner                     app/runner/sandbox_requests.py
    a command and a window                       app/browse/proxy.py
    its proxy and dialer                         features/apps/browse/dialer.py
    runner and Docker proxy                      features/docker/link.py
    a forwarder's job                            features/forward/job.py
    its health reports                           model/options/health.py
    container runtime        CONTAINER_RUNTIME   features/containers/runtime/operations.py

Between hosts:

    join token                                   cluster/token.py
    gossip                   GOSSIP_ENCRYPTION   cluster/gossip/wire.py, cluster/gossip/seal.py
    a host's release                             model/cluster/host_release.py
    Serf's messages          SERF_PROTOCOLS      cluster/gossip/serf.py
    replicated rows                              cluster/wire.py
    forgotten hosts                              cluster/router/members.py
    notice of an upgrade                         switch/supervisor/upgrade.py
    parts and singletons                         model/apps/singletons.py
    blocks of UDP ports                          model/serving/port_blocks.py
    checksum in an ack                           cluster/gossip/checksums.py
    connection header                            peer/header/connection.py
    datagram header          DATAGRAM            peer/header/datagram.py
    query to connect back                        cluster/router/reachability.py
    query for holds                              cluster/router/earlier_holds.py
    stopped claims                               table/holds.py
    query for open sockets                       relay/other_hosts/socket_queries.py
    probes of a path's MTU                       relay/other_hosts/path_limits.py
    query for a ping                             relay/ping/other_hosts.py
    refusal leases                               model/cluster/refusal_lease.py
    egress handshake                             peer/header/egress.py
    a forwarder's tunnel     FORWARD_TUNNEL      features/forward/protocol.py
    signed statements                            features/secure/trust/statements.py
"""

from appswitch.util import previous_release

# The versions of stored files. Every later release must read each of them: tests/unit/stored has the fixtures.
POLICY_FILE = 1
#: Both have the same keys. Format 2 may have checkpoints, revocations, proposals and tokens for ephemeral hosts.
TRUST_FILES = (1, 2)
RESERVATIONS_FILE = 1
SANDBOX_FILE = 1
HOME_RECORD = 1
COMPOSE_FILE = 1
LABELS_FILE = 1
PART_SET_FILE = 1
PART_HOSTS_FILE = 1
COPY_FILE = 1
REPOSITORY_FILE = 1
COMMAND_FILE = 1
DOCKER_OPTION_FILE = 1
VOLUMES_FILE = 1

#: The format of the keeper's documents, and of everything in the run directory that outlives a process: the table,
#: `state/`, `stats/`, and the connections in listeners' queues. Increment it when the previous version could not read
#: them.
STATE = 13
#: The formats that this release can take over.
READABLE_STATES = (previous_release.STATE, STATE)

#: The protocol with the two programs in native/container. runc.c has the same number.
CONTAINER_RUNTIME = 1

#: memberlist's encryption version.
GOSSIP_ENCRYPTION = 1
#: The versions of Serf's delegate protocol: minimum, maximum and current.
SERF_PROTOCOLS = (2, 5, 4)
#: The header of replies and queries between relays.
DATAGRAM = 1
#: The header of a client's datagrams, which also has its `Party`.
DATAGRAM_WITH_PARTY = 2
#: In the greeting of `appswitch forward --via`. Both ends must have the same.
FORWARD_TUNNEL = 1
