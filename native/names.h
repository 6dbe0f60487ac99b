/* All that the core reads, writes or calls of the worker's Python objects. Rename a thing there, and here too. */
#pragma once

#define NAMES(X) \
    /* Worker */ X(alone) X(backlog_waiters) X(buffers) X(connecting) X(counters) X(decide) X(decisions) X(ends) \
        X(events) X(failed) X(held) X(hosts) X(last_reference) X(listeners) X(option_oracle) X(peers) X(pending) \
        X(receiver) X(remote_connects) X(source_ports) X(table) X(table_waiters) X(accepted) \
    /* Events */ X(_at_rest) X(_begin) X(_callbacks) X(_epoll) X(_nothing) X(_serve_timers) X(_timers) X(guard) \
    /* Program */ X(_fdinfo) X(_groups) X(_namespace) X(_pidfds) X(acceptors) X(copy) X(description) X(epolls) \
        X(generator) X(group) X(identity) X(listener) X(number) X(options) X(refused) X(touch) X(touched) X(acting_uid) \
    /* Epolls */ X(_large) X(_round) X(spares) \
    /* ProgramOptions, Identity */ X(transport) X(wait_for) X(tags) X(uid) \
    /* Decisions, Balancer, Reach */ X(balancer) X(_known) X(count) X(order) X(destination) X(instances) X(source) \
    /* Table, LMDB */ X(_env) X(abort) X(begin) X(id) \
    /* Service */ X(cookie) X(dual) X(epoch) X(host) X(instance) X(program) X(real) \
    /* Ends, End */ X(_by_cookie) X(_free) X(_map) X(add) X(forget) X(closed) X(family) X(in_progress) X(kind) \
        X(local) X(peer) X(server) X(slot) X(to) \
    /* Listeners, Listener */ X(_sweeping) X(accepting) X(sweep_soon) X(accepted_by) X(admitted) X(armed) \
        X(accepts) X(inherited) X(row) X(waiting) X(windows) \
    /* Accepting */ X(_lives) X(forget_waiter) X(still_waited_for) \
    /* Pending, WaitingCall */ X(_room) X(_slots) X(by_thread) X(_clean_ups) X(_pending) X(_slot) X(_timer) X(call) \
        X(cancelled) X(done) \
    /* Buffers, Peers, Receiver */ X(enough) X(option) X(pass_rights) X(_pids) X(is_connection) X(receive) \
    /* Hosts, Peer, Sender, KeyRing */ X(_peers) X(_sender) X(_silent) X(ring) X(_plain_until) \
        X(_counters) X(_id) X(first) X(mac) \
    /* Arrivals, Admitted, Header */ X(admit) X(bring) X(take) X(header) X(client) X(sender) X(server_port) \
    /* BacklogWaiters, Counters, Memory, OptionOracle, SourcePorts */ X(_waiting) X(made) X(_values) X(_short) \
        X(_until) X(short) X(_answers) X(_of) X(next) \
    /* Recorder, its Entry and Writer; transports */ X(flows) X(allowed) X(ended) X(entry_of) X(generation) X(totals) \
        X(reference) X(total) X(_records) X(words) X(remote) X(tcp) X(unix) \
    /* LastReference, sockets, sets */ X(fd) X(fileno) X(isdisjoint) \
    /* trap/core_support.py */ X(AUTO_TCP) X(COUNTERS) X(DELAYING) X(EPOLL_LARGE) X(EPOLLS_SEARCHED) X(RECEIVE_BUFFER) \
        X(SEND_BUFFER) X(SHORTEST) X(TCP_ONLY) X(Call) X(End) X(Note) X(Reach) X(WaitingCall) X(acceptor_for) \
        X(arrival) X(at_accept) X(exchange_dups) X(follow_remote) X(go_on_remote) X(host_family) X(inherit) X(kills) \
        X(meant) X(memory) X(never_lent) X(pattern) X(put_back) X(real_address) X(remote_options) X(swap_dups) \
        X(to_waiting_call) X(unix_is_wanted) X(unix_options) X(wait_in_accept) X(CoreGenerator)
