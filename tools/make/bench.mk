# The jobs of `make bench`. A whole run rewrites its section in docs/results, unless the job "only prints".

# The options of a benchmark. BENCH_ARGS=-h lists them.
BENCH_ARGS ?=
# By default, the workloads run before host if they can: they need root, and options that both benchmarks know.
DEFAULT_BENCHMARKS := $(if $(filter-out 0 --quick --no-write,$(shell id -u) $(BENCH_ARGS)),,workloads) host

.PHONY: bench $(addprefix bench.,$(call jobs_of,bench))
bench: $(call chosen_jobs,bench,$(DEFAULT_BENCHMARKS))

# It also runs the checks that write compatibility.md.
## All that write docs/results, in about three hours (root)
bench.all: bpf
	@$(VENV_PYTHON) -m bench.all

## One host beside loopback, a bridge, sidecars and pasta
bench.host: core
	@tools/debian-packages.sh nginx-light wrk redis-server redis-tools postgresql iproute2 gcc libc6-dev \
	  haproxy passt slirp4netns >/dev/null
	@$(VENV_PYTHON) bench/run.py $(BENCH_ARGS)

# BENCH_ARGS="--only gunicorn,go --networks bridge,appswitch --rounds 3 --seconds 2" prints one comparison instead.
## WordPress, Django, Go, Node and more beside a bridge (root)
bench.workloads: bpf
	@tools/debian-packages.sh curl dnsmasq-base golang-go gunicorn iproute2 nftables nginx-light nodejs php-fpm \
	  php-redis python3-flask python3-redis python3-requests redis-server redis-tools wrk \
	  mariadb-server php-cli php-mysql wordpress wordpress-theme-twentytwentythree postgresql python3-django python3-psycopg2 >/dev/null
	@$(VENV_PYTHON) -m bench.workloads $(BENCH_ARGS)

## One TCP stream beside a bridge (root)
bench.streams: bpf
	@tools/debian-packages.sh dnsmasq-base iperf iproute2 nftables >/dev/null
	@$(VENV_PYTHON) -m bench.workloads.streams $(BENCH_ARGS)

## Busy servers beside a bridge and pasta (root)
bench.busy: bpf
	@tools/debian-packages.sh curl dnsmasq-base golang-go iproute2 nftables nginx-light passt python3 wrk >/dev/null
	@$(VENV_PYTHON) -m bench.busy $(BENCH_ARGS)

## UDP, HTTP/3 and DNS beside a bridge and pasta (root)
bench.datagrams: core
	@tools/debian-packages.sh dnsmasq-base iproute2 nftables ngtcp2-client ngtcp2-server openssl passt python3 >/dev/null
	@$(VENV_PYTHON) -m bench.busy.datagrams $(BENCH_ARGS)

## What each fast path of APPSWITCH_WITHOUT gains (root)
bench.fast-paths: bpf
	@tools/debian-packages.sh curl dnsmasq-base golang-go iproute2 nginx-light nodejs python3 wrk >/dev/null
	@$(VENV_PYTHON) -m bench.fast_paths $(BENCH_ARGS)

## Five hosts beside native TCP (root)
bench.cluster: core
	@tools/debian-packages.sh iperf iproute2 nginx-light wrk redis-server redis-tools >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.cluster $(BENCH_ARGS)

## Connects that can fail over, on a link with delay (root)
bench.failover: core
	@tools/debian-packages.sh iproute2 nginx-light nodejs php-cli wrk >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.failover $(BENCH_ARGS)

# If the kernel lacks WireGuard, it uses Debian 13's wireguard-go, or the one in WIREGUARD_GO_DIR.
## A secure cluster beside WireGuard and stunnel (root)
bench.secure: core
	@tools/debian-packages.sh iperf3 iproute2 nftables nginx-light patchelf stunnel4 wireguard-tools wrk >/dev/null
	@folder="$${WIREGUARD_GO_DIR:-$$(tools/new-engine.sh build/engines wireguard-go trixie)}" && \
	  PATH="$$folder:$$PATH" $(VENV_PYTHON) -m bench.multihost.secure $(BENCH_ARGS)

## UDP beside native loopback and a bridge
bench.udp: step.dev
	@tools/debian-packages.sh iproute2 gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) -m bench.features.udp $(BENCH_ARGS)

## Docker's bridge beside AppSwitch (root)
bench.containers: step.dev
	@tools/debian-packages.sh docker.io busybox-static iproute2 iperf nginx-light wrk redis-server redis-tools gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) tools/build_runtime.py
	@$(VENV_PYTHON) -m bench.features.containers $(BENCH_ARGS)

## A container's published port in a copy and outside (root)
bench.app-docker: core
	@tools/debian-packages.sh docker.io busybox-static git iproute2 iperf gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) -m bench.features.app_docker $(BENCH_ARGS)

## A Service beside kube-proxy (root)
bench.kubernetes: step.kubernetes-lab
	@$(VENV_PYTHON) -m bench.features.kubernetes $(BENCH_ARGS)

## A gateway beside HAProxy (root)
bench.gateway: core
	@tools/debian-packages.sh haproxy iperf iproute2 iptables nginx-light wrk >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.gateway $(BENCH_ARGS)

## AppSwitch beside routes, VXLAN, NAT, DNS and a proxy (root)
bench.approaches: bpf
	@tools/debian-packages.sh conntrack dnsmasq-base haproxy iproute2 iputils-arping nftables nginx-light socat wrk >/dev/null
	@$(VENV_PYTHON) -m bench.approaches $(BENCH_ARGS)

## The kernel generator beside native TCP and a bridge (root)
bench.kernel: bpf
	@tools/debian-packages.sh iproute2 nftables nginx-light redis-server redis-tools wrk >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.kernel $(BENCH_ARGS)

## What the number of rules costs a connect; only prints
bench.policy: core
	@$(VENV_PYTHON) -m bench.features.policy $(BENCH_ARGS)

## How soon five hosts notice a failure (root)
bench.detection: core
	@tools/debian-packages.sh iproute2 iptables nftables >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.detection $(BENCH_ARGS)

## What ordinary events cost 40 hosts (root)
bench.fleet: core
	@tools/debian-packages.sh iproute2 nftables wireguard-go >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.fleet $(BENCH_ARGS)

## Failures under pressure, beside a bridge (root)
bench.pressure: core
	@tools/debian-packages.sh caddy curl iproute2 iptables nftables nginx-light redis-server wireguard-go >/dev/null
	@$(VENV_PYTHON) -m bench.pressure $(BENCH_ARGS)

## A sandbox beside a native program and sandbox-runtime (root)
bench.sandbox: core
	@tools/debian-packages.sh bubblewrap curl git iproute2 nginx-light nodejs npm openssl ripgrep socat squid >/dev/null
	@npm install --silent --prefix build/sandbox-runtime @anthropic-ai/sandbox-runtime@0.0.78
	@$(VENV_PYTHON) -m bench.features.sandbox $(BENCH_ARGS)

## `appswitch forward` beside socat and `ssh -L` (root)
bench.forward: core
	@tools/debian-packages.sh curl iperf3 iproute2 nginx-light openssh-client openssh-server socat wrk >/dev/null
	@$(VENV_PYTHON) -m bench.features.forward $(BENCH_ARGS)

## How long commands take (root)
bench.commands: core
	@tools/debian-packages.sh --for-tests >/dev/null
	@$(VENV_PYTHON) -m bench.features.commands $(BENCH_ARGS)

## How long `app up` takes for ten parts, beside a native start; only prints
bench.app: core
	@$(VENV_PYTHON) -m bench.features.app $(BENCH_ARGS)

## Health checks and balancing on two hosts (root); only prints
bench.health: core
	@tools/debian-packages.sh iproute2 >/dev/null
	@$(VENV_PYTHON) -m bench.multihost.health $(BENCH_ARGS)

## What the pytest plugin adds to a run and to each test; only prints
bench.testing: core
	@$(VENV_PYTHON) -m bench.features.testing

## What recording a flow costs; only prints
bench.flows: core
	@$(VENV_PYTHON) -m bench.features.flows $(BENCH_ARGS)

## The workers' system calls for a new local connection (root); only prints
bench.system-calls: core
	@tools/debian-packages.sh linux-perf nginx-light wrk >/dev/null
	@$(VENV_PYTHON) -m bench.features.system_calls

## What TCP_DEFER_ACCEPT costs Apache and nginx (root); only prints
bench.deferring: core
	@tools/debian-packages.sh apache2 nginx-light wrk >/dev/null
	@$(VENV_PYTHON) -m bench.features.deferring $(BENCH_ARGS)

## A connection under each trap generator, beside native loopback; only prints
bench.generators: core
	@$(VENV_PYTHON) -m bench.features.generators $(BENCH_ARGS)

## Up to 16,000 simulated hosts
bench.scale: step.dev
	@$(VENV_PYTHON) -m bench.simulation.scale $(BENCH_ARGS)

## What signatures cost 5,000 hosts
bench.signing: step.dev
	@$(VENV_PYTHON) -m bench.simulation.signing $(BENCH_ARGS)
