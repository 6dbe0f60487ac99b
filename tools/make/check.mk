# The jobs of `make check`: what CI leaves out. Most need root.
# `make check-release` runs them too, and records their results.
.PHONY: check $(addprefix check.,$(call jobs_of,check))
check: $(call chosen_jobs,check,help)

# The options of compat, kernels, reloads, suites and suites-projects. CHECK_ARGS=-h lists them.
# The other jobs run pytest and take PYTEST_ARGS, except for the fuzzers and the demo.
CHECK_ARGS ?=

# AppSwitch's own tests.

## The slow tests that do not fit into CI's budget
check.extended: $(SLOW_SETUP)
	@$(call pytest,--for-tests,-m extended)

## The tests of the benchmarks and the development tools
check.tools: $(SLOW_SETUP)
	@$(call pytest,--for-tests,-m tooling)

## The modes of each test that the other targets leave out
check.other-modes: $(SLOW_SETUP)
	@$(call pytest,--for-tests,-m 'other_mode and extended')

# tests/support/settings/kinds.py describes the settings. A + combines settings in one run.
SETTINGS ?= secure owners user ipv6 delay restart
# The tests that run in each setting, and in `make test-secure`.
SETTINGS_TESTS ?= tests/system/hosts tests/system/gateway tests/system/policy tests/system/health tests/system/grants \
  tests/system/faults tests/system/app
# Which of those tests run, by their markers. In a setting, every test counts as slow.
SETTINGS_TIERS ?= slow

## The tests of the features again, in each of SETTINGS
check.settings: $(SLOW_SETUP)
	@status=0; for setting in $(SETTINGS); do \
	  $(call pytest,--for-tests,--one-mode --setting $${setting//+/ --setting } -m '$(SETTINGS_TIERS)' $(SETTINGS_TESTS)) || status=1; \
	done; exit $$status

## A demo of one application on three hosts
check.demo-cluster: step.dev
	@tools/debian-packages.sh curl iproute2 redis-server >/dev/null
	@$(VENV_PYTHON) tools/demo_cluster.py

# Long and random runs.

# `make check-release` runs each of these as a check of its own.
SOAK_TESTS ?= \
  tests/system/service/test_service_kills.py \
  tests/system/gateway/test_gateway_soak.py \
  tests/system/kernel/test_kernel_takeover.py \
  tests/system/secure/long_secure_tunnel.py \
  tests/system/secure/long_secure_model.py \
  tests/system/secure/long_secure_health.py \
  tests/system/mixed/long_mixed_features.py \
  tests/system/hosts/long_hosts_upgrade.py \
  tests/system/hosts/test_hosts_placement.py \
  tests/system/app/test_app_model.py \
  tests/system/app/long_app_reconcile.py \
  tests/system/app/long_app_deploys.py \
  tests/system/hosts/long_hosts_ageing.py \
  tests/system/switch/test_switch_restarts.py::test_memory_stays_flat_over_restarts

# PYTEST_ARGS="-k planned --seed 1" repeats one test.
## Kills, restarts and random operations under load
check.soak: bpf
	@tools/debian-packages.sh iproute2 iptables nftables wireguard-go wireguard-tools nginx-light postgresql gunicorn \
	  python3-flask python3-psycopg2 >/dev/null
	$(VENV_PYTHON) -m pytest -s -o faulthandler_timeout=0 $(SOAK_TESTS) --kills 1000 --within 1 --requests 100000 \
	  --handovers 100 --applications 30 --events 300 --restarts 1000 $(PYTEST_ARGS)

# How many programs to generate, and the first seed. DIFF_PROGRAM replays one that a failure printed.
DIFF_EXAMPLES ?= 10000
DIFF_SEED ?= 1
DIFF_PROGRAM ?=

## Random programs, natively and under the switch
check.differential: step.dev
	@tools/debian-packages.sh iproute2 >/dev/null
	@DIFF_EXAMPLES="$(DIFF_EXAMPLES)" DIFF_SEED="$(DIFF_SEED)" DIFF_PROGRAM='$(DIFF_PROGRAM)' \
	  $(VENV_PYTHON) -m pytest tests/system/differential/campaign.py -q -s -o timeout=0 -o faulthandler_timeout=0 $(PYTEST_ARGS)

# The decoders to fuzz, and the seconds for each fuzzer.
FUZZ_TARGETS ?= $$($(VENV_PYTHON) -c 'import sys; sys.path.insert(0, "tools"); from fuzz.targets import TARGETS; print(*TARGETS)')
FUZZ_SECONDS ?= 60

## Fuzzing of every decoder; saves its findings in build/fuzz
check.fuzz: step.dev
	@targets="$(FUZZ_TARGETS)" && test -n "$$targets" && mkdir -p build/fuzz && cd build/fuzz && for target in $$targets; do \
	  echo "== $$target" && PYTHONPATH=../../tools ../../$(VENV_PYTHON) -m fuzz.run $$target $(FUZZ_SECONDS) $$target || exit 1; \
	done

## Fuzzing of the trap handlers, and of the core under sanitizers
check.fuzz-traps: core
	@PYTHONPATH=tests $(VENV_PYTHON) tests/system/hostile/fuzz.py $(FUZZ_SECONDS)
	@PYTHONPATH=tests:tools $(VENV_PYTHON) -m system.core.fuzz $(FUZZ_SECONDS)

# Other people's programs.

# CHECK_ARGS=nginx, CHECK_ARGS=--situations or CHECK_ARGS=--systems runs a part. It needs micromamba.
## Real programs beside native; writes compatibility.md
check.compat: step.dev
	@tools/debian-packages.sh iproute2 python3 >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m external.compat $(CHECK_ARGS)

## CPython's network tests; writes compatibility.md
check.suites: step.dev
	@left_out="$$(tools/debian-packages.sh python3.11 libpython3.11-testsuite)" && test -z "$$left_out"
	@PYTHONPATH=tools:tests $(VENV_PYTHON) -m suites $(CHECK_ARGS)

## The tests of libuv, Node and Twisted; writes compatibility.md
check.suites-projects: bpf
	@left_out="$$(tools/debian-packages.sh cmake iproute2 nodejs xz-utils)" && test -z "$$left_out"
	@PYTHONPATH=tools:tests $(VENV_PYTHON) -m suites.projects $(CHECK_ARGS)

# It takes about 7 minutes. CHECK_ARGS="'haproxy-sf*' --lane kernel --count 10" runs a part.
## A hundred reloads of nginx and HAProxy under each generator
check.reloads: step.dev bpf
	@tools/debian-packages.sh iproute2 nginx-light haproxy >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m external.reloads $(CHECK_ARGS)

## Coding agents and real installers in sandboxes
check.agents: core
	@tools/debian-packages.sh git iproute2 tmux chromium $$(command -v npm >/dev/null || echo npm) >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/agents/check_*.py -o faulthandler_timeout=0 $(PYTEST_ARGS)

## A starter project from npm in two worktrees, with Chromium
check.starter: core
	@tools/debian-packages.sh git iproute2 chromium chromium-driver >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/starter/check_starter.py -o faulthandler_timeout=0 $(PYTEST_ARGS)

# Container engines and orchestrators.

# The suites of Debian whose engines new-docker and new-podman try. The last has the newest.
ENGINE_SUITES ?= trixie experimental

# $(call with_new_engine,ENGINE,VARIABLE,TESTS). The variable names the folder with the engine's programs.
with_new_engine = tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh patchelf >/dev/null && \
  for suite in $(if $($(2)),given,$(ENGINE_SUITES)); do \
    folder="$($(2))" && folder="$${folder:-$$(tools/new-engine.sh build/engines $(1) $$suite)}" && "$$folder/$(1)" --version && \
    $(2)="$$folder" $(VENV_PYTHON) -m pytest $(addprefix tests/external/containers/,$(3)) $(PYTEST_ARGS) || exit 1; \
  done

# It takes Docker, containerd and runc from ENGINE_SUITES, or from DOCKER_DIR.
## Docker's tests with newer engines
check.new-docker: step.dev
	@$(call with_new_engine,docker,DOCKER_DIR,test_docker*.py new_docker.py)

# It takes Podman, Netavark, crun and runc from ENGINE_SUITES, or from PODMAN_DIR.
## Podman's tests with newer engines
check.new-podman: step.dev
	@$(call with_new_engine,podman,PODMAN_DIR,test_podman*.py)

## A copy's own Docker with Compose 5, Buildx and Testcontainers
check.app-docker: core
	@tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh patchelf >/dev/null
	@test -d build/testcontainers || $(VENV_PYTHON) -m pip install --quiet --target build/testcontainers 'testcontainers>=4,<5'
	@folder="$(COMPOSE_DIR)" && export COMPOSE_DIR="$${folder:-$$(tools/compose.sh build/compose)}" && \
	  $(VENV_PYTHON) -m pytest tests/external/containers/test_app_docker*.py $(PYTEST_ARGS) && \
	  engine="$$(tools/new-engine.sh build/engines docker experimental)" && \
	  buildx="$$(tools/new-engine.sh build/engines buildx experimental)" && \
	  DOCKER_DIR="$$engine" BUILDX_DIR="$$buildx" TESTCONTAINERS_DIR="$$PWD/build/testcontainers" \
	  $(VENV_PYTHON) -m pytest tests/external/containers/*_app_docker*.py $(PYTEST_ARGS)

## Compose files with runc and with AppSwitch, side by side
check.compose: core
	@tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh postgresql dnsmasq-base >/dev/null
	@folder="$(COMPOSE_DIR)" && folder="$${folder:-$$(tools/compose.sh build/compose)}" && \
	  COMPOSE_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/compose/check_setups.py $(PYTEST_ARGS)

## Real kubelets, with AppSwitch installed by its manifest
check.kubernetes: step.kubernetes-lab
	@$(VENV_PYTHON) -m pytest tests/external/kubelets/check_*.py -o timeout=1800 -o faulthandler_timeout=0 $(PYTEST_ARGS)

# It takes Nomad from conda-forge, or from NOMAD_DIR.
## The jobs of the guide to Nomad
check.nomad: core
	@tools/debian-packages.sh docker.io containernetworking-plugins busybox-static curl iproute2 iptables gcc libc6-dev >/dev/null
	@folder="$(NOMAD_DIR)" && folder="$${folder:-$$(tools/nomad.sh build/nomad)}" && \
	  NOMAD_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/nomad/check_jobs.py $(PYTEST_ARGS)

# Packages and other systems.

## The packages on bare Debian 12 and 13, and under their systemd
check.packages: packages
	@tools/debian-packages.sh debootstrap >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/installed/check_*.py -n 4 --dist loadfile -o timeout=3600 -o faulthandler_timeout=0 \
	  $(PYTEST_ARGS)

## The part of those tests that runs examples/faults
check.example: core
	@tools/debian-packages.sh postgresql redis-server >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/installed/check_pytest_example.py $(PYTEST_ARGS)

# It needs an x86-64 host.
## The deb and the wheel on an emulated Debian 13 with AppArmor
check.distro: packages
	@left_out="$$(tools/debian-packages.sh mmdebstrap e2fsprogs qemu-system-x86 openssh-client socat dnsmasq-base \
	  iproute2 git)" && test -z "$$left_out"
	@$(VENV_PYTHON) -m pytest tests/external/distro/check_*.py -v -o timeout=3600 -o faulthandler_timeout=0 $(PYTEST_ARGS)

## Trapped calls on Debian's kernels and on Arm, emulated
check.kernels: bpf
	@PYTHONPATH=tools $(VENV_PYTHON) -m kernels $(CHECK_ARGS)
