# Every target works from a bare clone: it does its own set-up first.
SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help venv dev core bpf lock another demo demo-cluster test test-slow test-all test-no-core oldest compat differential soak cli-reference pictures suites fuzz fuzz-traps lint bench bench-cluster bench-secure bench-udp bench-containers bench-gateway bench-approaches bench-generators bench-kernel bench-policy bench-app bench-health bench-flows test-new-docker test-compose test-nomad image kubernetes-lab test-kubernetes bench-kubernetes sim sim-signing packages test-packages kernels pythons clean

VENV := .venv
VENV_PYTHON := $(VENV)/bin/python
INSTALLED := $(VENV)/.installed

# Extra words for the tools behind the targets: make test PYTEST_ARGS="-k nginx"
PYTEST_ARGS ?=
SOAK_ARGS ?=
# Which tests `make test-no-core` runs, by their markers.
NO_CORE_TESTS ?= not other_mode and not same_without_core
BENCH_ARGS ?=
SUITES_ARGS ?=
# What make fuzz runs, and for how many seconds each.
FUZZ_TARGETS ?= $$($(VENV_PYTHON) -c 'import sys; sys.path.insert(0, "tools"); from fuzz.targets import TARGETS; print(*TARGETS)')
FUZZ_SECONDS ?= 60
SIM_ARGS ?=
COMPAT_ARGS ?=
KERNELS_ARGS ?=
# What follows the version in the names of the deb and the rpm.
RELEASE ?= 1
# The name that `make image` gives the DaemonSet's image, also in the manifest.
IMAGE ?= localhost/appswitch:latest
PYTHONS ?= python3.11 python3.12 python3.13 python3.14
# Programs that `make differential` draws, from which seed on; or one to be played again, as a failure tells it.
DIFF_EXAMPLES ?= 10000
DIFF_SEED ?= 1
DIFF_PROGRAM ?=

help: ## Show this list
	@awk -F ': .*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# What Python has compiled is kept by who may write here alone; all others who run it would compile it at each start.
# Who may not write goes on without.
venv: $(INSTALLED) ## Make .venv with .venv/bin/appswitch, and the compiled parts where a C compiler is there
	@$(VENV_PYTHON) tools/build_core.py
	@$(VENV_PYTHON) tools/build_runtime.py
	@$(VENV_PYTHON) tools/build_launcher.py
	@$(VENV_PYTHON) tools/build_bpf.py
	@$(VENV_PYTHON) -m compileall -q src >/dev/null || true

# PYTHON, a path or a command, chooses another interpreter than the one that .venv was made with.
ifneq ($(PYTHON),)
ifneq ($(shell tools/venv.sh --made-with "$(PYTHON)" $(VENV) && echo yes),yes)
$(INSTALLED): another
endif
endif

$(INSTALLED): pyproject.toml $(wildcard requirements-dev.txt) tools/venv.sh tools/debian-packages.sh
	@tools/venv.sh $(VENV)
	@touch $@

dev: venv $(INSTALLED)-dev ## Add the tools for tests and static checks to .venv

$(INSTALLED)-dev: $(INSTALLED) | venv
	@tools/venv.sh $(VENV) dev
	@$(VENV_PYTHON) tools/build_launcher.py
	@touch $@

# What needs the compiled core installs a compiler for it, where it may.
core: dev
	@tools/debian-packages.sh gcc libc6-dev python3-dev >/dev/null
	@$(VENV_PYTHON) tools/build_core.py
	@$(VENV_PYTHON) tools/build_runtime.py
	@$(VENV_PYTHON) tools/build_launcher.py

# The kernel trap generator's programs.
bpf: core
	@tools/debian-packages.sh clang >/dev/null
	@$(VENV_PYTHON) tools/build_bpf.py

lock: venv ## Renew requirements-dev.txt: the newest versions that pyproject.toml allows
	@$(VENV_PYTHON) tools/lock.py
	@$(MAKE) --no-print-directory dev

demo: venv ## Show the main job on real programs
	@tools/debian-packages.sh curl >/dev/null
	@$(VENV_PYTHON) tools/demo.py

demo-cluster: venv ## Show one application over three hosts (as root)
	@tools/debian-packages.sh curl iproute2 redis-server >/dev/null
	@$(VENV_PYTHON) tools/demo_cluster.py

# Tests are compiled once, by a collection of their own: otherwise each process spends ten seconds on that.
unexport PYTHONDONTWRITEBYTECODE
$(INSTALLED)-tests: | core
	@$(VENV_PYTHON) -m pytest --collect-only -q >/dev/null || true
	@touch $@

test test-slow test-no-core: $(INSTALLED)-tests

# $(call pytest,PACKAGES,ARGUMENTS). Most of a test is waiting: six processes keep two cores busy.
pytest = left_out="$$(tools/debian-packages.sh $(1))" && APPSWITCH_LEFT_OUT="$$left_out" \
  $(VENV_PYTHON) -m pytest -n "$${APPSWITCH_TEST_JOBS:-$$(($$(nproc) * 3))}" --dist loadfile $(2) $(PYTEST_ARGS)

test: core ## The quick tests; installs up to eight small Debian packages when it may
	@$(call pytest,--for-quick-tests,-m 'not slow')

test-slow: bpf ## All other tests; installs Docker, Chromium and servers (2.5 GB), but starts no service
	@$(call pytest,--for-tests,-m slow)

test-no-core: core ## The tests of trapped calls, with Python alone and one worker
	@export APPSWITCH_WITHOUT=core,launcher APPSWITCH_WORKERS=1 && \
	  $(call pytest,--for-tests,--one-mode -m '$(NO_CORE_TESTS)' tests/system/trap tests/system/hostile tests/system/security)

test-all: test test-slow test-no-core ## Every test

test-new-docker: dev ## Docker's tests with Debian 13's Docker 26, or with the programs in DOCKER_DIR (as root)
	@tools/debian-packages.sh --for-tests >/dev/null
	@folder="$(DOCKER_DIR)" && folder="$${folder:-$$(tools/new-docker.sh build/new-docker)}" && \
	  DOCKER_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/containers/test_docker*.py tests/external/containers/new_docker.py $(PYTEST_ARGS)

$(INSTALLED)-kubernetes: $(INSTALLED) | core
	@$(VENV_PYTHON) -m pip install --quiet --disable-pip-version-check --constraint requirements-dev.txt --editable '.[kubernetes]'
	@touch $@

image: core $(INSTALLED)-kubernetes ## Build the DaemonSet's image and manifest into dist/ (IMAGE=NAME:TAG)
	@left_out="$$(tools/debian-packages.sh patchelf)" && test -z "$$left_out"
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages.image dist "$(IMAGE)"

build/kubernetes/bin/kubelet:
	@command -v micromamba >/dev/null || { echo "Kubernetes is installed from conda-forge, which needs micromamba:" \
	  "put it on the path (https://mamba.readthedocs.io), then try again." >&2; exit 1; }
	@micromamba create --yes --quiet --prefix "$$PWD/build/kubernetes" --override-channels --channel conda-forge \
	  kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd coredns

kubernetes-lab: core $(INSTALLED)-kubernetes build/kubernetes/bin/kubelet
	@left_out="$$(tools/debian-packages.sh patchelf containerd runc containernetworking-plugins busybox-static iproute2 \
	  iptables openssl curl procps debootstrap python3 nginx-light wrk)" && test -z "$$left_out"
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages.image build/image

test-kubernetes: kubernetes-lab ## Real kubelets in namespaces, with AppSwitch installed by its manifest (as root)
	@$(VENV_PYTHON) -m pytest tests/external/kubelets/check_*.py -o timeout=1800 -o faulthandler_timeout=0 $(PYTEST_ARGS)

test-compose: core ## Compose files with runc and with AppSwitch, side by side (as root)
	@tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh postgresql >/dev/null
	@folder="$(COMPOSE_DIR)" && folder="$${folder:-$$(tools/compose.sh build/compose)}" && \
	  COMPOSE_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/compose/check_setups.py $(PYTEST_ARGS)

test-nomad: core ## The jobs of docs/nomad.md under conda-forge's Nomad, or the one in NOMAD_DIR (as root)
	@tools/debian-packages.sh docker.io containernetworking-plugins busybox-static curl iproute2 iptables gcc libc6-dev >/dev/null
	@folder="$(NOMAD_DIR)" && folder="$${folder:-$$(tools/nomad.sh build/nomad)}" && \
	  NOMAD_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/nomad/check_jobs.py $(PYTEST_ARGS)

packages: bpf ## Build a deb, an rpm, a wheel and an sdist into dist/
	@tools/debian-packages.sh rpm >/dev/null
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages "$(RELEASE)"

test-packages: packages ## Try the packages on bare Debian 12 and 13, and under their systemd (as root)
	@tools/debian-packages.sh debootstrap >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/installed/check_*.py -o timeout=3600 -o faulthandler_timeout=0 $(PYTEST_ARGS)

kernels: bpf ## The demo and tests of trapped calls on Debian's kernels and on Arm, emulated (as root; KERNELS_ARGS=-h)
	@PYTHONPATH=tools $(VENV_PYTHON) -m kernels $(KERNELS_ARGS)

pythons: core ## The demo with each interpreter in PYTHONS
	@tools/debian-packages.sh curl >/dev/null
	@for python in $(PYTHONS); do \
	  PYTHON=$$python tools/venv.sh build/python && build/python/bin/python tools/demo.py >/dev/null || exit 1; \
	  echo "It works with $$(build/python/bin/python --version)"; \
	done

oldest: dev ## Try the oldest versions of the libraries that pyproject.toml allows
	@tools/debian-packages.sh gcc libc6-dev python3-dev >/dev/null
	@tools/oldest.sh $(VENV)

differential: dev ## Random programs, natively and under the switch (DIFF_EXAMPLES, DIFF_SEED, DIFF_PROGRAM)
	@tools/debian-packages.sh iproute2 >/dev/null
	@DIFF_EXAMPLES="$(DIFF_EXAMPLES)" DIFF_SEED="$(DIFF_SEED)" DIFF_PROGRAM='$(DIFF_PROGRAM)' \
	  $(VENV_PYTHON) -m pytest tests/system/differential/campaign.py -q -s -o timeout=0 $(PYTEST_ARGS)

soak: dev ## A thousand kills and restarts; as root, planned operations during 100,000 requests; SOAK_ARGS="-k planned --seed 1"
	@tools/debian-packages.sh iproute2 iptables >/dev/null
	$(VENV_PYTHON) -m pytest -s tests/system/service/test_service_kills.py tests/system/gateway/test_gateway_soak.py \
	  --kills 1000 --within 1 --requests 100000 \
	  tests/system/switch/test_switch_restarts.py::test_memory_stays_flat_over_restarts --restarts 1000 $(SOAK_ARGS)
	@$(if $(SOAK_ARGS),,$(MAKE) --no-print-directory test-no-core NO_CORE_TESTS='other_mode or same_without_core')

cli-reference: venv ## Write docs/cli.md from the commands' help
	@$(VENV_PYTHON) tools/cli_reference.py

pictures: dev ## Make the pictures of docs/map.md by the browser's tests
	@tools/debian-packages.sh chromium chromium-driver >/dev/null
	@PICTURES=docs $(VENV_PYTHON) -m pytest -q -s tests/system/api/test_ui_browser.py

suites: dev ## CPython's own network tests, natively and under the switch; writes docs/suites.md
	@left_out="$$(tools/debian-packages.sh python3.11 libpython3.11-testsuite)" && test -z "$$left_out"
	@PYTHONPATH=tools:tests $(VENV_PYTHON) -m suites $(SUITES_ARGS)

compat: dev ## Some forty programs, natively and by every transport; writes docs/compatibility.md (COMPAT_ARGS="nginx"; as root)
	@tools/debian-packages.sh iproute2 python3 >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m external.compat $(COMPAT_ARGS)

lint: dev ## Style, types and import layers
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check --quiet .
	$(VENV)/bin/clang-format --dry-run --Werror native/*.[ch] native/*/*.[ch]
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports

fuzz: dev ## Fuzz every decoder for a minute; what it finds stays in build/fuzz
	@$(VENV_PYTHON) -m pip install --quiet --disable-pip-version-check --editable '.[fuzz]'
	@mkdir -p build/fuzz && cd build/fuzz && for target in $(FUZZ_TARGETS); do \
	  echo "== $$target" && PYTHONPATH=../../tools ../../$(VENV_PYTHON) -m fuzz.run $$target $(FUZZ_SECONDS) $$target || exit 1; \
	done

fuzz-traps: core ## Feed the trap handlers any calls whatever, then the core under sanitizers; FUZZ_SECONDS each
	@PYTHONPATH=tests $(VENV_PYTHON) tests/system/hostile/fuzz.py $(FUZZ_SECONDS)
	@PYTHONPATH=tests:tools $(VENV_PYTHON) -m system.core.fuzz $(FUZZ_SECONDS)

bench: core ## Measure beside native loopback, a bridge, HAProxy, pasta and slirp4netns; writes docs/benchmarks.md
	@tools/debian-packages.sh iperf nginx-light wrk redis-server redis-tools postgresql iproute2 strace gcc libc6-dev \
	  haproxy passt slirp4netns >/dev/null
	@$(VENV_PYTHON) bench/run.py $(BENCH_ARGS)

bench-cluster: core ## Measure five hosts beside native TCP (as root); writes docs/cluster-benchmarks.md
	@tools/debian-packages.sh iperf iproute2 nginx-light wrk redis-server redis-tools >/dev/null
	@$(VENV_PYTHON) -m bench.cluster $(BENCH_ARGS)
	@$(if $(BENCH_ARGS),,$(MAKE) --no-print-directory bench-secure)

bench-secure: core ## The last part of bench-cluster alone: a secure cluster beside WireGuard and stunnel (as root)
	@tools/debian-packages.sh iperf3 iproute2 nftables nginx-light stunnel4 wireguard-go wireguard-tools wrk >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.secure $(BENCH_ARGS)

bench-udp: dev ## Measure UDP beside native loopback and a bridge; writes docs/udp-benchmarks.md
	@tools/debian-packages.sh sockperf iperf iproute2 gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) -m bench.udp $(BENCH_ARGS)

bench-containers: dev ## Measure Docker's bridge beside AppSwitch (as root); writes docs/container-benchmarks.md
	@tools/debian-packages.sh docker.io busybox-static iproute2 iperf nginx-light wrk redis-server redis-tools gcc libc6-dev >/dev/null
	@$(VENV_PYTHON) tools/build_runtime.py
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.containers $(BENCH_ARGS)

bench-kubernetes: kubernetes-lab ## Measure a Service beside kube-proxy (as root); writes docs/kubernetes-benchmarks.md
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.kubernetes $(BENCH_ARGS)

bench-gateway: core ## Measure a gateway beside HAProxy (as root); writes docs/gateway-benchmarks.md
	@tools/debian-packages.sh haproxy iperf iproute2 iptables nginx-light wrk >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.gateway $(BENCH_ARGS)

bench-approaches: bpf ## Measure one service with routes, ports, VXLAN, NAT, DNS, a proxy and AppSwitch (as root); writes docs/approaches.md
	@tools/debian-packages.sh conntrack dnsmasq-base haproxy iproute2 iputils-arping nftables nginx-light socat wrk >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.approaches $(BENCH_ARGS)

bench-kernel: bpf ## Measure the kernel generator beside native TCP and a bridge (as root); writes a section of docs/kernel-generator.md
	@tools/debian-packages.sh iproute2 nftables nginx-light redis-server redis-tools wrk >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.kernel $(BENCH_ARGS)

bench-policy: core ## Measure what the number of rules costs a connect
	@$(VENV_PYTHON) -m bench.policy $(BENCH_ARGS)

bench-app: core ## Measure how long `app up` takes for ten parts, beside a native start
	@$(VENV_PYTHON) -m bench.app $(BENCH_ARGS)

bench-health: core ## Measure health checks and balancing on two hosts (as root)
	@tools/debian-packages.sh iproute2 >/dev/null
	@$(VENV_PYTHON) -m bench.health $(BENCH_ARGS)

bench-flows: core ## Measure what recording a flow costs
	@$(VENV_PYTHON) -m bench.flows $(BENCH_ARGS)

bench-generators: core ## Measure a connection under each trap generator, beside native loopback
	@$(VENV_PYTHON) -m bench.generators $(BENCH_ARGS)

sim: dev ## Simulate up to 5,000 hosts (about 2 minutes on 2 cores); writes docs/scale.md
	@$(VENV_PYTHON) -m bench.scale $(SIM_ARGS)
	@$(if $(SIM_ARGS),,$(MAKE) --no-print-directory sim-signing)

sim-signing: dev ## The last part of sim alone: what signatures cost 5,000 hosts
	@PYTHONPATH=tests $(VENV_PYTHON) -m bench.signing $(SIM_ARGS)

clean: ## Remove .venv and everything that was generated
	rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache src/*.egg-info src/appswitch/trap/*.so src/appswitch/container/bin
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
