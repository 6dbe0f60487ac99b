# The targets that measure. The main Makefile includes this file, so run them at the top of the checkout.

# The benchmarks that `make bench` runs. By default: host, and first the workloads, if they can run (they need root)
# and BENCH_ARGS has nothing that is meant for one benchmark alone.
BENCH_ARGS ?=
WHAT ?= $(if $(filter-out 0 --quick --no-write,$(shell id -u) $(BENCH_ARGS)),,workloads) host
SIM_ARGS ?=

BENCHMARKS := host testing udp generators policy flows app cluster secure gateway containers kubernetes kernel health approaches \
  detection fleet workloads streams busy datagrams pressure sandbox forward app-docker commands failover system-calls \
  deferring fast-paths
.PHONY: bench bench-all $(addprefix bench-,$(BENCHMARKS)) sim sim-signing

bench: $(addprefix bench-,$(filter $(BENCHMARKS),$(WHAT)))
	@$(if $(filter-out $(BENCHMARKS),$(or $(WHAT),none)),$(error WHAT must be one of: $(BENCHMARKS)),:)

# Run every benchmark that writes a page, the simulator, compat and the suites, in turn (as root; about two hours).
bench-all: bpf
	@$(VENV_PYTHON) -m bench.all

# Measure beside native loopback, a bridge, HAProxy, pasta and slirp4netns; writes a section of docs/results/performance.md.
bench-host: core
	@tools/debian-packages.sh nginx-light wrk redis-server redis-tools postgresql iproute2 gcc libc6-dev \
	  haproxy passt slirp4netns >/dev/null
	@$(VENV_PYTHON) bench/run.py $(BENCH_ARGS)

# Measure WordPress, Django, Go, Node and more beside native and a bridge (as root); writes a section of docs/results/performance.md.
# BENCH_ARGS="--only gunicorn,go --networks bridge,appswitch --rounds 3 --seconds 2" prints one comparison instead.
bench-workloads: bpf
	@tools/debian-packages.sh curl dnsmasq-base golang-go gunicorn iproute2 nftables nginx-light nodejs php-fpm \
	  php-redis python3-flask python3-redis python3-requests redis-server redis-tools wrk \
	  mariadb-server php-cli php-mysql wordpress wordpress-theme-twentytwentythree postgresql python3-django python3-psycopg2 >/dev/null
	@$(VENV_PYTHON) -m bench.workloads $(BENCH_ARGS)

# Measure one TCP stream on the same networks (as root); writes a section of docs/results/performance.md.
bench-streams: bpf
	@tools/debian-packages.sh dnsmasq-base iperf iproute2 nftables >/dev/null
	@$(VENV_PYTHON) -m bench.workloads.streams $(BENCH_ARGS)

# Measure busy servers beside a bridge and pasta (as root); writes a section of docs/results/performance.md.
bench-busy: bpf
	@tools/debian-packages.sh curl dnsmasq-base golang-go iproute2 nftables nginx-light passt python3 wrk >/dev/null
	@$(VENV_PYTHON) -m bench.busy $(BENCH_ARGS)

# Measure UDP, HTTP/3 and DNS beside a bridge and pasta (as root); writes a section of docs/results/performance.md.
bench-datagrams: core
	@tools/debian-packages.sh dnsmasq-base iproute2 nftables ngtcp2-client ngtcp2-server openssl passt python3 >/dev/null
	@$(VENV_PYTHON) -m bench.busy.datagrams $(BENCH_ARGS)

# Measure what each fast path of APPSWITCH_WITHOUT gains (as root); writes a section of docs/results/performance.md.
bench-fast-paths: bpf
	@tools/debian-packages.sh curl dnsmasq-base golang-go iproute2 nginx-light nodejs python3 wrk >/dev/null
	@$(VENV_PYTHON) -m bench.fast_paths $(BENCH_ARGS)

# Measure five hosts beside native TCP (as root); writes a section of docs/results/performance.md.
bench-cluster: core
	@tools/debian-packages.sh iperf iproute2 nginx-light wrk redis-server redis-tools >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.cluster $(BENCH_ARGS)

# Measure connects that can fail over, on a link with delay (as root); writes a section of docs/results/performance.md.
bench-failover: core
	@tools/debian-packages.sh iproute2 nginx-light nodejs php-cli wrk >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.failover $(BENCH_ARGS)

# Measure a secure cluster beside WireGuard and stunnel (as root); writes a section of docs/results/performance.md.
# If the kernel lacks WireGuard, it uses Debian 13's wireguard-go, or the one in WIREGUARD_GO_DIR.
bench-secure: core
	@tools/debian-packages.sh iperf3 iproute2 nftables nginx-light patchelf stunnel4 wireguard-tools wrk >/dev/null
	@folder="$${WIREGUARD_GO_DIR:-$$(tools/new-engine.sh build/engines wireguard-go trixie)}" && \
	  PATH="$$folder:$$PATH" $(VENV_PYTHON) -m bench.multihost.secure $(BENCH_ARGS)

# Measure UDP beside native loopback and a bridge; writes a section of docs/results/performance.md.
bench-udp: dev
	@tools/debian-packages.sh iproute2 gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) -m bench.features.udp $(BENCH_ARGS)

# Measure Docker's bridge beside AppSwitch (as root); writes a section of docs/results/performance.md.
bench-containers: dev
	@tools/debian-packages.sh docker.io busybox-static iproute2 iperf nginx-light wrk redis-server redis-tools gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) tools/build_runtime.py
	@$(VENV_PYTHON) -m bench.features.containers $(BENCH_ARGS)

# Measure a container's published port in a copy and outside (as root); writes a section of docs/results/performance.md.
bench-app-docker: core
	@tools/debian-packages.sh docker.io busybox-static git iproute2 iperf gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) -m bench.features.app_docker $(BENCH_ARGS)

# Measure a Service beside kube-proxy (as root); writes a section of docs/results/performance.md.
bench-kubernetes: kubernetes-lab
	@$(VENV_PYTHON) -m bench.features.kubernetes $(BENCH_ARGS)

# Measure a gateway beside HAProxy (as root); writes a section of docs/results/performance.md.
bench-gateway: core
	@tools/debian-packages.sh haproxy iperf iproute2 iptables nginx-light wrk >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.gateway $(BENCH_ARGS)

# Measure one service with routes, ports, VXLAN, NAT, DNS, a proxy and AppSwitch (as root); writes docs/results/performance.md.
bench-approaches: bpf
	@tools/debian-packages.sh conntrack dnsmasq-base haproxy iproute2 iputils-arping nftables nginx-light socat wrk >/dev/null
	@$(VENV_PYTHON) -m bench.approaches $(BENCH_ARGS)

# Measure the kernel generator beside native TCP and a bridge (as root); writes a section of docs/results/performance.md.
bench-kernel: bpf
	@tools/debian-packages.sh iproute2 nftables nginx-light redis-server redis-tools wrk >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.kernel $(BENCH_ARGS)

# Measure what the number of rules costs a connect.
bench-policy: core
	@$(VENV_PYTHON) -m bench.features.policy $(BENCH_ARGS)

# Measure how soon five hosts notice a failure (as root); writes a section of docs/results/performance.md.
bench-detection: core
	@tools/debian-packages.sh iproute2 iptables nftables >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.detection $(BENCH_ARGS)

# Measure what ordinary events cost 40 hosts (as root); writes a section of docs/results/performance.md.
bench-fleet: core
	@tools/debian-packages.sh iproute2 nftables wireguard-go >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.fleet $(BENCH_ARGS)

# Count failures under pressure, beside a bridge (as root); writes a section of docs/results/performance.md.
bench-pressure: core
	@tools/debian-packages.sh caddy curl iproute2 iptables nftables nginx-light redis-server wireguard-go >/dev/null
	@$(VENV_PYTHON) -m bench.pressure $(BENCH_ARGS)

# Measure a sandbox beside a native program and sandbox-runtime (as root); writes a section of docs/results/performance.md.
bench-sandbox: core
	@tools/debian-packages.sh bubblewrap curl git iproute2 nginx-light nodejs npm openssl ripgrep socat squid >/dev/null
	@npm install --silent --prefix build/sandbox-runtime @anthropic-ai/sandbox-runtime@0.0.78
	@$(VENV_PYTHON) -m bench.features.sandbox $(BENCH_ARGS)

# Measure `appswitch forward` beside socat and `ssh -L` (as root); writes a section of docs/results/performance.md.
bench-forward: core
	@tools/debian-packages.sh curl iperf3 iproute2 nginx-light openssh-client openssh-server socat wrk >/dev/null
	@$(VENV_PYTHON) -m bench.features.forward $(BENCH_ARGS)

# Measure how long commands take (as root); writes a section of docs/results/performance.md.
bench-commands: core
	@tools/debian-packages.sh git >/dev/null
	@$(VENV_PYTHON) -m bench.features.commands $(BENCH_ARGS)

# Measure how long `app up` takes for ten parts, beside a native start.
bench-app: core
	@$(VENV_PYTHON) -m bench.features.app $(BENCH_ARGS)

# Measure health checks and balancing on two hosts (as root).
bench-health: core
	@tools/debian-packages.sh iproute2 >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.health $(BENCH_ARGS)

# Measure what the pytest plugin adds to a run and to each test.
bench-testing: core
	@$(VENV_PYTHON) -m bench.features.testing

# Measure what recording a flow costs.
bench-flows: core
	@$(VENV_PYTHON) -m bench.features.flows $(BENCH_ARGS)

# Count the workers' system calls for a new local connection (as root).
bench-system-calls: core
	@tools/debian-packages.sh linux-perf nginx-light wrk >/dev/null
	@$(VENV_PYTHON) -m bench.features.system_calls

# Measure what TCP_DEFER_ACCEPT costs Apache and nginx (as root).
bench-deferring: core
	@tools/debian-packages.sh apache2 nginx-light wrk >/dev/null
	@$(VENV_PYTHON) -m bench.features.deferring $(BENCH_ARGS)

# Measure a connection under each trap generator, beside native loopback.
bench-generators: core
	@$(VENV_PYTHON) -m bench.features.generators $(BENCH_ARGS)

# Simulate up to 16,000 hosts (about 5 minutes on 2 cores); writes docs/results/scale.md.
sim: dev
	@$(VENV_PYTHON) -m bench.simulation.scale $(SIM_ARGS)

# Measure what signatures cost 5,000 hosts; writes a section of docs/results/scale.md.
sim-signing: dev
	@$(VENV_PYTHON) -m bench.simulation.signing $(SIM_ARGS)
