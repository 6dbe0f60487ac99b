"""`appswitch forward` offers a service at the machine's localhost."""

import os
import signal
import socket
from contextlib import ExitStack

import pytest

from appswitch.features.forward.listeners import ClientOwners
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import pack
from support.modes import MODES, MYSELF, ORDINARY
from support.program import DEADLINE, wait_until
from system.forward.machine import check_tcp_behaviour, connect, greeting, listen


def test_a_service_is_balanced_and_survives_its_restart(internet, forward, actor_on):
    host = internet[0]
    servers = [actor_on(host, "db") for _ in "ab"]
    for server, label in zip(servers, "ab", strict=True):
        server(f"stop = greet_by_poll(listen(5432), {label!r})")
    servers[0]("listener = listen(7)")
    program = forward(host, "db:5432", "0:DB:7")
    port = int(program.wait_output(r"\Alocalhost:5432 -> db:5432\nlocalhost:(\d+) -> db:7\n\Z")[1])
    assert {greeting(host, 5432), greeting(host, 5432, "::1")} == {"a", "b"}
    check_tcp_behaviour(host, port, servers[0])
    assert "appswitch forward 5432:db:5432" in host.cli("ps")

    for server in servers:
        server("stop()")
    assert greeting(host, 5432) == "reset"
    program.wait_output("cannot connect to db:5432: connection refused")
    servers[0]("greet(listen(5432), 'new')")
    assert greeting(host, 5432) == "new"
    assert program.terminate() == 0


@pytest.mark.slow
@pytest.mark.security
def test_neither_another_user_nor_a_host_port_gets_in(hosts, forward, actor_on):
    [host] = hosts(1, mode=MODES[1])  # the sockets of this switch belong to the forwarder's own user
    host.up()
    actor_on(host, "db")("greet(listen(5432), 'secret')")
    program = forward(host, "db:5432")
    client = actor_on(host, options=["--host-port=all"])
    for address in ("127.0.0.1", "::1"):
        assert greeting(host, 5432, address) == "secret"
        assert greeting(host, 5432, address, MYSELF) == "reset"
        assert client(f"outcome({address!r}, 5432)") == "ECONNREFUSED"
    program.wait_output("refused a client of user 0.*--any-user")

    forward(host, "127.0.0.1:15432:db:5432", "--any-user")
    assert greeting(host, 15432, user=MYSELF) == "secret"
    assert client("outcome('127.0.0.1', 15432)") == "ECONNREFUSED"
    assert "--any-user is for" in forward(host, "--name=x", "--any-user", "db:5432", fails=True).errors()
    assert "cannot listen at" in forward(host, "--name=x", "127.0.0.1:1:db:5432", fails=True).errors()


@pytest.mark.slow
@pytest.mark.security
def test_under_sudo_only_the_user_who_typed_it_gets_in_too(internet, forward, actor_on):
    host = internet[0]
    actor_on(host, "web")("greet(listen(8000), 'page')")
    for port, sudo_uid, expected in ((81, ORDINARY.uid, "page"), (82, ORDINARY.uid + 1, "reset"), (83, "x", "reset")):
        forward(host, f"{port}:web:8000", user=MYSELF, env={"SUDO_UID": str(sudo_uid)})
        assert (greeting(host, port, user=MYSELF), greeting(host, port)) == ("page", expected)


@pytest.mark.slow
@pytest.mark.security
def test_the_policy_applies_to_its_tags(internet, forward, actor_on):
    host = internet[0]
    actor_on(host, "guarded", tags=["group=data"])("greet(listen(7000), 'ok')")
    assert "guarded:7000 is denied" in forward(host, "guarded:7000", fails=True).errors()
    program = forward(host, "guarded:7000", "--tag", "group=data")
    assert greeting(host, 7000) == "ok"
    wait_until(lambda: "allowed" in host.cli("flows", "--to", "guarded"), lambda: "the flow")
    host.cli("tag", "guarded", "group-", "group=other")
    assert greeting(host, 7000) == "reset"
    program.wait_output("guarded:7000 is denied")


@pytest.mark.extended
def test_mistakes_are_explained(internet, forward, actor_on):
    host = internet[0]
    actor_on(host, "stats")("sock = socket(AF_INET, SOCK_DGRAM); sock.bind(('', 8125)); listener = listen(80)")
    host.wait_service("stats", 8125)
    with listen(host.namespace, "0.0.0.0", 8080):
        for words, message in {
            "8080:stats:80": "localhost:8080 is in use: choose another port, as in 18080:stats:80",
            "stats:80": "localhost:80 needs root",
            "stast:8000": "unknown name 'stast': did you mean 'stats'?",
            "stats:8125": "is a UDP port",
            "localhost:8000": "is this forwarder itself",
            "--name cache cache:6379": "is this forwarder itself",
            "--name cache --ip 10.9.9.9 10.9.9.9:6379": "is this forwarder itself",
            "--name cache --egress deny 192.0.2.1:6379": "192.0.2.1:6379 is denied",
            "--egress deny 192.0.2.1:6379": "192.0.2.1:6379 is denied",
            "--weight 2 stats:8000": "add --name",
        }.items():
            assert message in forward(host, *words.split(), fails=True).errors()
    assert "it listens on 80, 8125, but not on 8000" in forward(host, "stats:8000").errors()


@pytest.mark.extended
def test_clients_beyond_its_descriptors_wait(internet, appswitch_command, actor_on):
    host = internet[0]
    server = actor_on(host, "busy")
    server("greet(listen(7001, backlog=500), 'ok')")
    argv = ["prlimit", "--nofile=200", str(appswitch_command(ORDINARY)), "forward", "busy:7001"]
    with ExitStack() as stack:
        program = host.start(argv, "forward", ORDINARY)
        stack.callback(program.stop)
        program.wait_output(" -> ")
        program.send_signal(signal.SIGSTOP)
        clients = [stack.enter_context(connect(host, 7001)) for _ in range(300)]
        program.send_signal(signal.SIGCONT)
        clients[-1].settimeout(2)
        with pytest.raises(TimeoutError):
            clients[-1].recv(2)
        clients[-1].settimeout(DEADLINE)
        assert len(os.listdir(f"/proc/{program.pid}/fd")) < 150, "lookups need descriptors too"
        for client in clients:
            assert client.recv(2) == b"ok"
            client.close()


@pytest.mark.slow
@pytest.mark.security
def test_the_user_of_a_client_that_closed_in_the_queue_is_remembered_and_never_guessed():
    with socket.create_server(("127.0.0.1", 0)) as listener, sock_diag.open_socket() as netlink:
        server = pack("127.0.0.1"), listener.getsockname()[1]
        owners = ClientOwners(netlink, [listener.fileno()])

        def owner_after_close():
            with socket.create_connection(listener.getsockname()) as sock:
                os.fchown(sock.fileno(), ORDINARY.uid, ORDINARY.gid)
                client = server[0], sock.getsockname()[1]
                sock.send(b"x")
            wait_until(lambda: sock_diag.tcp_owner(client, server) is None, lambda: "the kernel to forget the user")
            with listener.accept()[0] as accepted:
                owner = owners.find(accepted.fileno(), client, server)
            assert owner in (None, ORDINARY.uid)
            return owner

        # On a busy machine, the thread can miss a client.
        wait_until(lambda: owner_after_close() or not sock_diag.keeps_uid_after_close(), lambda: "a remembered user")
        listener.shutdown(socket.SHUT_RDWR)
        owners.thread.join()
