"""The ports, subnets, names and gateways of a copy's containers, with a real engine."""

import json

import pytest

from external.containers.desk import IDLE, Desk, Place
from external.containers.images import BOX

QUICK = {"app.toml": 'docker = true\n[worker]\nrun = "sleep 3600"\nready = "start"\n'}
WEB = {"app.toml": 'docker = true\n[web]\nrun = "busybox httpd -f -p 127.0.0.1:8000"\nready = 8000\n'}
HOST = "host.docker.internal"
CALLING = f"-v /usr:/usr:ro --add-host {HOST}:host-gateway"
C = "docker-compose -p shop"


def page(text: str, port: int = 80) -> str:
    """Return an image and a command that serve a text at /me."""
    return f"{BOX} sh -c 'echo {text} >/www/me; trap exit TERM; httpd -f -p {port} -h /www & wait'"


def pages(container: str, *ports: int) -> str:
    """Return a command that prints what a container gets at each port of its gateway, or curl's exit code."""
    each = f"curl -fs -m 20 {HOST}:$port/me || echo $?"
    return f"docker exec {container} sh -c 'for port in {' '.join(map(str, ports))}; do {each}; done'"


def udp(desk: Desk) -> tuple[str, str]:
    """Return the command of src/use_udp.py, and the options with which a container has it."""
    return f"/usr/bin/python3 {desk.sources}/use_udp.py", f"-v {desk.sources}:{desk.sources}:ro"


def copies(desk: Desk, files: dict[str, str]) -> tuple[Place, Place]:
    main = desk.project(files)
    both = main, main.worktree()
    for copy in both:
        copy.write({"me": f"{copy.path.name}-part\n"})
        copy.up()
    return both


@pytest.mark.slow
@pytest.mark.security
def test_a_worktrees_gateway_leads_to_its_own_ports_and_the_machines_but_not_to_the_main_folders(desk):
    main, fix = copies(desk, WEB)
    main.write({"app.toml": WEB["app.toml"].replace("127.0.0.1:", "") + 'expose = "9090:8000"\n'})
    main.up()
    assert main.sh("curl -fsS 172.17.0.1:9090/me") == "shop-part"
    folder = f"--label com.docker.compose.project.working_dir={main.path}"
    main.inside(f"docker run -d -p 5432:80 -p 5433:80 {page('shop')}")
    main.sh(f"docker run -d -p 5434:80 {folder} {page('shop')}; docker run -d -p 7000:80 {page('machine')}")
    fix.inside(f"docker run -d -p 5432:80 {page('fix')}; docker run -d --name idle {CALLING} {BOX} {IDLE}")
    seen = fix.inside(pages("idle", 8000, 5432, 7000, 5433, 5434, 9090))
    assert seen.split() == ["fix-part", "fix", "machine", "7", "7", "7"]

    address = fix.inside(f"docker exec idle grep {HOST} /etc/hosts").split()[0]
    get = f"curl -fsS -m 20 {address}:8000/me"
    for stranger in ("env", f"docker run --rm -v /usr:/usr:ro {BOX}"):
        assert "curl: (" in main.refusal(f"{stranger} {get}")
    assert fix.inside(f"docker exec idle {get}") == "fix-part"
    fix.down()


@pytest.mark.extended
def test_a_doorway_is_hidden_follows_the_machine_and_returns_after_a_crash(desk):
    main, fix = copies(desk, WEB)
    script, mount = udp(desk)
    main.inside(f"docker run -d --network host --expose 7002 {page('shop', 7002)}")
    fix.inside(f"docker network create net; docker run -d --name idle --network net {CALLING} {mount} {BOX} {IDLE}")
    listed = "docker ps -a --format {{.Names}}; docker network inspect -f '{{len .Containers}}' net"
    assert fix.inside(listed).split() == ["idle", "1"]
    for copy in (main, fix):
        assert "doorway" not in copy.inside("docker ps -a; docker images")

    servers = ["busybox httpd -f -p 127.0.0.1:7001", "busybox httpd -f -p 7000", f"{script} serve 8125 machine"]
    pids = main.sh("; ".join(f"{{ {each} &>/dev/null & echo $!; }}" for each in servers)).split()
    try:
        fix.inside(f"until_ok docker exec idle curl -fsS {HOST}:7000/me")
        assert fix.inside(pages("idle", 7001, 7002)).split() == ["7", "7"]
        assert fix.inside(f"docker exec idle {script} ask {HOST} 8125") == "machine"
    finally:
        main.sh(f"kill {' '.join(pids)}")

    for disturbance in ("kill -9 $(pgrep -x appswitch-dkr)", "docker kill $(docker ps -qf name=doorway)"):
        fix.sh(disturbance)
        assert fix.inside(f"until_ok docker exec idle curl -fsS -m 2 {HOST}:8000/me") == "fix-part"
    fix.inside("docker rm -f idle; docker network rm net")
    assert (len(desk.real()), desk.real("network")) == (1, set())


@pytest.mark.extended
def test_the_main_folder_gets_what_the_engine_accepts(desk):
    main = desk.project(WEB | {"me": "part"})
    main.up()
    assert main.inside(f"docker run --rm {CALLING} {BOX} curl -fsS -m 20 {HOST}:8000/me") == "part"
    main.inside(f"docker run -d -p 172.17.0.1:8000:80 {page('container')}")
    assert main.inside("curl -fsS localhost:8000/me") == "part"
    main.inside(f"docker run -d --network host --expose 7002 {page('host', 7002)}")
    assert main.inside("until_ok curl -fsS localhost:7002/me") == "host"


@pytest.mark.slow
def test_each_copy_has_its_udp_port_on_its_localhost(desk):
    script, mount = udp(desk)
    both = copies(desk, QUICK)
    for copy in both:
        copy.inside(f"docker run -d --name dns -v /usr:/usr:ro {mount} -p 8125:53/udp {BOX} {script} serve 53 $PWD")
    for copy in both:
        assert copy.inside(f"{script} ask 127.0.0.1 8125") == str(copy.path)
    assert both[1].inside("docker port dns") == "53/udp -> 0.0.0.0:8125"
    assert "already allocated" in both[1].refusal_inside(f"docker run -p 8125:53/udp {BOX} true")


@pytest.mark.extended
def test_a_fixed_subnet_is_replaced_and_only_a_fixed_address_is_refused(desk):
    file = f"services:\n  db: {{image: '{BOX}', command: \"{IDLE}\"}}\n"
    file += "networks:\n  default: {ipam: {config: [{subnet: 192.168.77.0/24, gateway: 192.168.77.9}]}}\n"
    main, fix = copies(desk, QUICK | {"docker-compose.yml": file})
    up = f"{C} up -d &>log || cat log; docker ps -q; docker network ls -q"
    main.inside(up)
    assert fix.inside(up) == fix.inside(up)
    assert main.inside(f"{C} exec -T db hostname -i").startswith("192.168.77.")
    assert fix.inside(f"{C} exec -T db hostname -i").startswith("172.")
    refusal = fix.refusal_inside(f"docker create --network shop_default --ip 192.168.77.5 {BOX}")
    assert "only one copy could have the fixed address 192.168.77.5" in refusal
    for copy in (main, fix):
        copy.inside("docker network create --ipv6 --subnet fd00:1::/64 --subnet 10.9.0.0/24 both")

    show = "docker network inspect -f '{{(index .IPAM.Config 0).Subnet}}' next"
    subnet = main.sh(f"docker network create next >/dev/null; {show}; docker network rm next >/dev/null")
    for copy in (fix, main):  # the engine would give the worktree just that one
        copy.inside(f"docker network create --subnet {subnet} first")
    assert not [name for name in desk.real("network") if "placeholder" in name]


@pytest.mark.extended
def test_only_one_of_several_containers_that_start_at_once_gets_a_port(desk):
    fix = desk.project(QUICK).worktree()
    fix.up()
    create = f"for n in 1 2 3 4; do docker create --name c$n -p 5432:80 {BOX} {IDLE}; done"
    start = "curl -s --unix-socket ${DOCKER_HOST#unix://} -X POST -Z --parallel-immediate"
    output = fix.inside(f"{create}; {start} 'http://docker/containers/c[1-4]/start'")
    assert (output.count("port is already allocated"), len(desk.running())) == (3, 1)


@pytest.mark.extended
def test_the_requests_to_the_engine_grow_as_the_containers_do(desk):
    fix = desk.project(QUICK).worktree()
    path, log = fix.path.with_name("counted.sock"), fix.path.with_name("count")
    pid = fix.sh(f"/usr/bin/python3 {desk.sources}/count_requests.py {path} {log} &>/dev/null & echo $!")
    try:
        desk.machine.until(f"test -S {path}")
        fix.sh(f"DOCKER_HOST=unix://{path} appswitch app up -d")
        counts = []
        for number in (4, 40):
            before = log.stat().st_size
            for _ in range(number // 4):
                fix.inside(f"for _ in 1 2 3 4; do docker run -d --network none {BOX} {IDLE}; done")
            counts.append(log.stat().st_size - before)
            fix.inside("docker rm -f $(docker ps -q)")
        fix.down()
    finally:
        fix.sh(f"kill {pid}")
    assert 40 < counts[1] < 13 * counts[0], counts


@pytest.mark.extended
def test_a_long_name_has_a_reverse_lookup_and_an_earlier_one_stays_the_copys(desk):
    fix = desk.project(QUICK).worktree("feature-billing-page-redesign")
    fix.up()
    name = "feature-billing-page-redesign-db"
    fix.inside(f"docker network create {name}; docker run -d --name {name} --network {name} {BOX} {IDLE}")
    lookup = f"getent hosts $(docker exec {name} hostname -i)"
    assert name in fix.inside(f"docker run --rm --network {name} -v /usr:/usr:ro {BOX} /usr/bin/{lookup}")
    assert fix.inside("docker ps --format '{{.Names}} {{.Networks}}'") == f"{name} {name}"

    [real] = desk.real()
    fix.sh(f"docker rename {real} {real.replace('.', '--')}")  # as 0.9.0 has named it
    assert "is already in use" in fix.refusal_inside(f"docker create --name {name} {BOX}")
    assert fix.inside(f"docker rm -f {name}") == name


@pytest.mark.slow
@pytest.mark.security
def test_a_main_folders_container_with_dockers_socket_sees_no_other_copy(desk):
    main, fix = copies(desk, QUICK)
    fix.inside(f"docker run -d --name hidden {BOX} {IDLE}")
    mounts = "-v /usr:/usr:ro -v /var/run/docker.sock:/s"
    url = "'http://d/containers/json?all=1'"  # the engine calls a container running only a moment after its start
    listing = main.inside(f"docker run --name own {mounts} {BOX} curl -fsS --unix-socket /s {url}")
    assert [row["Names"] for row in json.loads(listing)] == [["/own"]]
    assert ".copy.sock" not in main.inside("docker inspect own")
    for option in ("--user 1000", "--restart always", "--cap-drop all"):
        assert "controls the containers of all copies" in main.inside(f"docker create {option} {mounts} {BOX}")
