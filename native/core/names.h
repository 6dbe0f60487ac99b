/* Everything that the core uses of Python's objects, by class. trap/core_support.py verifies it when the core loads.
 *
 * CLASS(name)              one of core_support.CLASSES, or that module itself; its entries follow
 * CREATED(name)            the same, but the core creates instances without __init__, so it must know every field
 * X(name)                  an attribute or method, for GET, SET and METHOD
 * AT(class, field, index)  a position in a named tuple, as the constant class_field
 */
#pragma once

/* clang-format off */
#define LAYOUT(CLASS, CREATED, X, AT) \
    CLASS(Worker) X(accepted) X(background) X(backlog_waiters) X(balancer) X(buffers) X(connecting) \
        X(counters) X(decide) X(decisions) X(ends) X(events) X(failed) X(flows) X(handshakes) X(hosts) \
        X(is_only_worker) X(last_reference) X(listeners) \
        X(option_oracle) X(peers) X(pending) X(receiver) X(remote_connects) X(source_ports) X(table) X(table_waiters) \
        X(wake_ups) X(pending_installs) X(epoll_reader) X(gate_dialer) X(peer_ports) X(core_placeholders) \
        X(deferred) \
    CLASS(DeferredConnections) X(retain_packed) X(retain_if_idle) X(takes) \
    CLASS(PeerPorts) X(assign) \
    CLASS(GateDialer) X(splice) \
    CLASS(PendingInstalls) X(_map) \
    CLASS(FailedCalls) X(interrupted) X(on_call) X(state) \
    CLASS(ProgramHandlers) X(on_new_caller) \
    CLASS(Interruptions) X(connects) X(errors) X(expected_until) X(note) \
    CLASS(WakeUps) X(sample) \
    CLASS(Events) X(_idle) X(_on_activity) X(_callbacks) X(_epoll) X(_placeholder) X(_serve_timers) X(_timers) X(guard) \
        X(report) X(send_answers) \
    CLASS(TrappedProgram) X(_fdinfo) X(_groups) X(_namespace) X(_pidfds) X(accepted) X(acceptors) X(acting_uid) \
        X(acceptor_index) X(port_parity) X(copy) X(gid) \
        X(epolls) X(generator) X(group) X(identity) X(number) X(options) X(refused) X(touch) X(touched) \
        X(connection_ports) X(network) X(failed_calls) X(signal_tracer) X(touched_log) X(interruptions) X(strays) \
        X(landlock_domains) X(diag) X(is_in_host_network) X(hostname_ports) \
        X(handler_watch) X(known_callers) X(failover_clients) X(waits_killably) \
    CLASS(FailoverClients) X(_placeholder_until) X(_reads_error) X(direct_until) X(observed) \
    CLASS(HostnamePorts) X(addresses) X(vip) \
    CLASS(RecordLog) X(_end) X(_map) \
    CLASS(OrderedDict) X(popitem) \
    CLASS(SeccompGenerator) X(fd) X(records) \
    CLASS(CallRecords) X(position_of) X(positions) X(words) \
    CLASS(Epolls) X(_censuses) X(_created) X(_creators) X(_known) X(_large) X(_round) X(_scan_skips) X(is_alone) \
        X(allows_skips) X(may_probe) X(move) X(records) X(refresh) X(remember) X(should_skip) X(slow_paths) \
    CLASS(EpollRecords) X(by_inode) X(is_enabled) X(limit) X(renew) \
    CLASS(EpollsByReader) X(_numbers) X(open) \
    CLASS(EpollReader) X(fd) \
    CLASS(SlowPaths) X(note) X(reported) \
    CLASS(ProgramOptions) X(egress) X(egress_allow) X(egress_audit) X(sandbox) X(transport) X(wait_for) \
    CLASS(Identity) X(tags) X(uid) \
    CREATED(Call) AT(Call, id, 0) AT(Call, tid, 1) AT(Call, flags, 2) AT(Call, nr, 3) AT(Call, arch, 4) \
        AT(Call, ip, 5) AT(Call, a0, 6) AT(Call, a1, 7) AT(Call, a2, 8) AT(Call, a3, 9) AT(Call, a4, 10) \
        AT(Call, a5, 11) \
    CLASS(Decisions) X(_known) X(_plans) \
    CLASS(CachedDecision) AT(CachedDecision, version, 0) AT(CachedDecision, decision, 1) \
        AT(CachedDecision, may_meet_fault, 3) AT(CachedDecision, may_be_url, 4) \
    CLASS(EgressPlan) X(entry) X(flow) X(names) X(source) \
    CLASS(NameDependency) AT(NameDependency, stamp, 0) AT(NameDependency, hosts, 1) AT(NameDependency, slots, 2) \
    CLASS(Stamp) AT(Stamp, position, 0) AT(Stamp, value, 1) \
    CLASS(Grants) X(stamps) X(used_at) \
    CLASS(ProgramNetwork) X(diag) \
    CLASS(ByEngine) X(no_listener) \
    CLASS(ProgramBalancer) X(_rotations) X(count) X(order) X(turns) \
    CLASS(Rotation) AT(Rotation, service, 1) AT(Rotation, orders, 2) AT(Rotation, has_ipv6_host, 3) \
    CLASS(Reach) X(client) X(destination) X(instances) X(is_redirected) X(source) \
    CLASS(Translate) X(by_kube_proxy) X(service) \
    CLASS(ClusterIp) X(endpoints) \
    CLASS(Table) X(_env) X(grants) \
    CLASS(Environment) X(begin) \
    CLASS(Transaction) X(abort) X(id) \
    CLASS(Service) X(cookie) X(dual) X(epoch) X(host) X(instance) X(listener) X(program) X(real) X(transport) X(uid) \
    CLASS(SocketRecords) X(_by_cookie) X(_free) X(_index) X(_map) X(_sets) X(add) X(by_names) X(forget) \
    CLASS(EndIndex) X(first_location) X(words) \
    CLASS(OptionSets) X(number_of) X(numbers) \
    CREATED(SocketRecord) X(closed) X(cookie) X(family) X(in_progress) X(kind) X(local) X(options) X(peer) X(program) X(server) \
        X(slot) X(to) X(binding) X(leads_outside) X(substitute_port) \
    CLASS(Listeners) X(_by_cookie) X(_guests) X(_sweeping) X(accepting) X(sweep_soon) \
    CLASS(Listener) X(accepted_by) X(accepts) X(admitted) X(armed) X(cookie) X(family) X(handle) X(is_kept_open) X(is_shared) \
        X(inherited) X(name) X(native) X(note_thread) X(number) X(options) X(program) X(real_port_fd) X(row) \
        X(waiting) X(windows) X(defer_seconds) X(untrapped) \
    CLASS(BlockedAccepts) X(_process_fds) X(by_handle) X(forget_waiter) X(has_waiters) \
    CLASS(AcceptedSockets) X(add) \
    CLASS(PendingCalls) X(_free) X(_slots) X(by_thread) X(is_watched) X(newly_parked) X(watch) \
    CREATED(WaitingCall) X(_clean_ups) X(_pending) X(_slot) X(_timer) X(call) X(cancelled) X(done) X(program) \
    CLASS(ConnectionAddresses) AT(ConnectionAddresses, kind, 0) AT(ConnectionAddresses, client, 1) AT(ConnectionAddresses, client_port, 2) AT(ConnectionAddresses, server, 3) \
        AT(ConnectionAddresses, server_port, 4) \
    CLASS(Buffers) X(option) X(pass_rights) \
    CLASS(Peers) X(_pids) \
    CLASS(Receiver) X(_postpone) X(apply_reset) X(receive) \
    CLASS(Hosts) X(_peers) X(_sender) X(_silent) X(ring) \
    CLASS(Peer) X(_next_check_at) X(_lost) X(_plain_until) X(slow_handshakes) X(unanswered) \
    CLASS(Handshakes) X(by_cookie) X(check_soon) X(checking) X(escalate) X(fd) \
    CREATED(Handshake) X(timestamp) X(call) X(end) X(fd) X(inode) X(owner) X(process) X(program) X(reach) X(rows) \
        X(started) X(translation) X(waiter) \
    CLASS(CorePlaceholders) X(check_soon) X(checking) X(limit_parking_to) X(fd) X(has_parked) X(is_enabled) \
    CREATED(CorePlaceholder) X(call) X(end) X(escalate) X(inode) X(owner) X(peer) X(port) X(process) X(program) \
        X(reach) X(readers) X(ready_since) X(real) X(rows) X(started) X(successor) X(timestamp) X(translation) \
        X(waiter) X(will_ask) \
    CLASS(RemoteConnects) X(_by_cookie) \
    CLASS(Sender) X(_counters) X(_id) \
    CLASS(KeyRing) X(first) \
    CLASS(HeaderKey) X(inner) X(outer) \
    CLASS(HASH) X(copy) X(digest) X(update) \
    CLASS(Windows) X(add) \
    CLASS(Arrivals) X(admit) X(deliver) X(take) \
    CLASS(Admitted) X(header) X(row) AT(Admitted, version, 2) AT(Admitted, source, 3) \
    CLASS(Header) X(client) X(sender) X(server) X(server_port) AT(Header, party, 9) \
    CLASS(Party) AT(Party, outside, 6) \
    CLASS(BacklogWaiters) X(_waiting) X(wake_one) \
    CLASS(TableWaiters) X(destinations) \
    CLASS(Counters) X(_values) \
    CLASS(MemoryMonitor) X(_low) X(_until) X(is_low) \
    CLASS(OptionOracle) X(_answers) \
    CLASS(SourcePorts) X(_by_address) X(next) \
    CLASS(Recorder) X(_entry) X(allowed) X(ended) X(entry_of) X(generation) X(totals) \
    CLASS(Entry) X(reference) X(total) \
    CLASS(Writer) X(_records) X(words) \
    CLASS(LastReference) X(_open_epoll) X(fd) \
    CLASS(socket) X(fileno) \
    CLASS(frozenset) X(isdisjoint) \
    CLASS(core_support) X(ByEngine) X(Direct) X(DEVICE_OPTIONS) X(DOUBLED_OPTIONS) X(HOSTS_PATH) X(own_namespace) \
        X(prepare_egress) X(record_egress) X(wait_for_egress) X(harmless_copy) \
        X(MAX_CACHED_PROCESSES) X(MAX_FDINFO_FILES) X(MAX_TRACKED_SOCKETS) X(MANY_DESCRIPTORS) X(is_hidden_socket) \
        X(HOP_LIMITS) X(COUNTERS) X(SPECIAL_OPTIONS) X(EPOLL_LARGE) X(MAX_EPOLLS_SEARCHED) X(RECEIVE_BUFFER) \
        X(SEND_BUFFER) X(MIN_TIMEOUT) X(TCP_ONLY) X(Call) X(SocketRecord) X(ConnectionAddresses) X(Reach) X(WaitingCall) X(acceptor_for) \
        X(avoid_crowding) X(wrap_socket) X(exchange_dups) X(follow_remote) X(continue_remote) X(host_family) X(inherit) \
        X(wait_target) X(memory) X(never_lent) X(pattern) X(put_back) X(real_address) X(read_touched) X(swap_dups) \
        X(deliver_established) X(unix_is_wanted) X(unix_options) X(wait_in_accept) X(SeccompGenerator) \
        X(CROWDED) X(MANY_EPOLLS) X(SLOW_EPOLLS) X(SLOW_EPOLL_SEARCH) X(correct_registration) X(may_dial_gates) \
        X(ARRIVAL_MS) X(Handshake) X(scope_of) X(put_in_queue) X(queued_answers) X(take_back) X(Translate) \
        X(CorePlaceholder) X(MAX_PARK_TIME) X(NOT_COPIED) X(blocked_readers) X(finish_hand_over) \
        X(caches_checks) X(MAX_SLOW_HANDSHAKES) X(REUSES_ADDRESS) X(NOT_PASSED) X(UNTRAPPED_SIZES) X(notice_untrapped)

/* The same for the relay, whose classes are in CLASSES of relay/other_hosts/core_forwarder.py. */
#define RELAY_LAYOUT(CLASS, X, AT) \
    CLASS(CoreForwarder) X(admit) X(begin_reading) X(budget) X(counter_indexes) X(counter_values) X(encode_party) \
        X(encode_tags) X(frame_formats) X(hops) X(link_headers) X(peer_type) X(queues) X(relays) X(remote_owner) \
        X(write) \
    CLASS(AdmittedHeader) AT(AdmittedHeader, header, 0) AT(AdmittedHeader, version, 1) AT(AdmittedHeader, address, 2) \
        AT(AdmittedHeader, source, 3) \
    CLASS(FrameFormat) AT(FrameFormat, has_vnet_header, 0) AT(FrameFormat, link_size, 1) \
    CLASS(RelayProgram) X(fd) X(further_macs) X(id) X(kind) X(mac) X(max_segment) X(mtu) X(offload_deadline) \
        X(sends_to_hosts) \
    CLASS(DeviceQueue) X(_program) X(frames) X(on_burst) X(put_back) X(read) \
    CLASS(UdpFlow) X(checked_version) X(last_seen) X(peer) X(within_vip) \
    CLASS(Hop) X(admitted) X(flow) X(has_lost_receiver) X(rewrite) X(to) \
    CLASS(FourTuple) AT(FourTuple, source, 0) AT(FourTuple, source_port, 1) AT(FourTuple, destination, 2) \
        AT(FourTuple, port, 3) \
    CLASS(RemotePeer) X(address) X(destination) X(epoch) X(failing) X(host) X(instance) X(is_egress_gateway) X(kind) \
        X(party) X(port) X(provisional) X(row) X(source) X(source_port) X(tags) X(version) \
    CLASS(PeerRelays) X(_ring) X(_sender) X(_fd) X(_windows) X(count_drops) X(path_to) X(receive) \
    CLASS(PathLimit) AT(PathLimit, allowed, 0) AT(PathLimit, confirmed, 1) \
    CLASS(DatagramCounters) X(_counters) X(incarnation) \
    CLASS(HeaderKey) X(hmac_state) X(id) \
    CLASS(Windows) X(_by_sender) \
    CLASS(Window) X(_words) X(add)

#define SKIP(...)
/* The strings that the core interns: attributes, and the transports of flows. A name may occur several times. */
#define NAMES(X) LAYOUT(SKIP, SKIP, X, SKIP) RELAY_LAYOUT(SKIP, X, SKIP) X(kernel) X(remote) X(tcp) X(unix)
/* clang-format on */

#define AS_POSITION(class, field, index) class##_##field = index,
enum { LAYOUT(SKIP, SKIP, SKIP, AS_POSITION) RELAY_LAYOUT(SKIP, SKIP, AS_POSITION) };
