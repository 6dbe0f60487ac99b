# Every target works from a fresh clone: it does its own setup first.
SHELL := /bin/bash
.DEFAULT_GOAL := help
# Prerequisites are made in their order, so that packages are installed before anything is built.
.NOTPARALLEL:
.PHONY: help rebuild venv dev core bpf lock demo demo-cluster test test-slow test-no-core test-extended test-tools test-all \
  test-other-modes test-settings test-secure check-release test-new-docker test-new-podman test-bare packages-for-core packages-for-demo \
  packages-for-tests image kubernetes-lab test-kubernetes test-compose test-nomad packages test-packages test-distro kernels \
  coverage differential soak reloads cli-reference python-reference listener-reference pictures suites suites-projects compat lint fuzz fuzz-traps \
  difference-reference test-example test-agents test-starter test-app-docker docs clean

VENV := .venv
VENV_PYTHON := $(VENV)/bin/python
INSTALLED := $(VENV)/.installed

# Extra arguments for the tools behind the targets: make test PYTEST_ARGS="-k nginx"
PYTEST_ARGS ?=
SOAK_ARGS ?=
RELOADS_ARGS ?=
# Which tests `make test-no-core` runs, by their markers.
NO_CORE_TESTS ?= not other_mode and not same_without_core and not extended
# The settings of `make test-settings`, and the tests that it runs in each. A + combines settings in one run.
SETTINGS ?= secure owners user ipv6 delay restart
SETTINGS_TESTS ?= tests/system/hosts tests/system/gateway tests/system/policy tests/system/health tests/system/grants \
  tests/system/faults tests/system/app
# Which of those tests it runs, by their markers. In a setting, every test counts as slow.
SETTINGS_TIERS ?= slow
# The checks and options of `make check-release`: CHECKS=periodic, CHECKS="soak compat", CHECKS=--list, CHECKS=--help.
CHECKS ?=
SUITES_ARGS ?=
# The targets that `make fuzz` runs, and the seconds for each.
FUZZ_TARGETS ?= $$($(VENV_PYTHON) -c 'import sys; sys.path.insert(0, "tools"); from fuzz.targets import TARGETS; print(*TARGETS)')
FUZZ_SECONDS ?= 60
# Which tests `make coverage` runs, by their markers. COVERAGE_ARGS=--append adds the run to the earlier ones.
COVERAGE_TESTS ?= not slow
COVERAGE_ARGS ?=
COMPAT_ARGS ?=
KERNELS_ARGS ?=
BARE_ARGS ?=
# The suites of Debian whose engines `make test-new-docker` and `make test-new-podman` try. The last has the newest.
ENGINE_SUITES ?= trixie experimental
# The release number, which follows the version in the names of the deb and the rpm.
RELEASE ?= 1
# The name that `make image` gives the DaemonSet's image, also in the manifest.
IMAGE ?= localhost/appswitch:latest
# How many programs `make differential` generates, and the first seed. DIFF_PROGRAM replays one that a failure printed.
DIFF_EXAMPLES ?= 10000
DIFF_SEED ?= 1
DIFF_PROGRAM ?=

define HELP
Start      make demo                Install .venv/bin/appswitch, and try it with real programs
           make demo-cluster        Run one application on three test hosts (root)
Develop    make venv | core | bpf   Build .venv; add the tools and the core; add the BPF hooks
           make lint | docs         Check style, types and import layers; build the manual into build/site
           make cli-reference | python-reference | pictures | lock   Regenerate references, screenshots, pinned versions
           make clean               Remove everything that was generated
Test       make test | test-bare    Run the quick tests (PYTEST_ARGS="-k nginx"); run them on a bare Debian (root)
           make test-all            Run test, test-slow, test-no-core, test-extended and test-tools (installs 2.5 GB)
           make test-compose | test-kubernetes | test-nomad | test-new-docker | test-new-podman | test-app-docker   Test real engines (root)
In depth   make compat | suites | differential       Compare with native sockets
           make suites-projects | test-agents | test-starter   Run the tests of libuv, Node and Twisted; coding agents; an npm starter (root)
           make soak | reloads | fuzz | fuzz-traps   Kill processes and reload servers under load; fuzz the input
           make kernels | test-settings              Try other kernels and settings
Measure    make bench               Run host and, as root, workloads (WordPress, Django, Go, Node and more)
           make bench WHAT=udp      Run a benchmark beside native and peers; most update a page in docs/
             WHAT: host udp generators policy flows app testing; as root: workloads streams busy datagrams pressure app-docker
             cluster fleet secure gateway containers kubernetes kernel health approaches detection sandbox forward commands
           make sim | sim-signing | bench-all        Simulate 16,000 hosts; rewrite all measured pages (root)
Release    make check-release       Run the release gate; CHECKS=periodic runs all other checks (root)
           make packages            Build a deb, an rpm, a wheel and an sdist into dist/
           make test-packages | test-distro          Try them on bare Debian; on an emulated one with AppArmor (root)
           make image               Build the DaemonSet's image and manifest (IMAGE=NAME:TAG)
The Makefile and bench/targets.mk describe each target and its variables.
endef

help:
	@:$(info $(HELP))

has_compiler = command -v $(firstword $(CC)) >/dev/null
# Without a compiler, each part would print its own warning.
build_parts = $(has_compiler) || exec 2>/dev/null; \
  for part in core runtime launcher; do $(VENV_PYTHON) tools/build_$$part.py || exit; done

# Create .venv with .venv/bin/appswitch, and build the compiled parts if there is a C compiler.
# Bytecode is compiled here, because users who cannot write to the checkout would otherwise compile it at every start.
# That step may fail for such a user.
venv: $(INSTALLED)
	@$(has_compiler) || echo 'There is no C compiler, so AppSwitch runs in Python alone. That is slower, and leaves out containers.'
	@$(build_parts)
	@$(VENV_PYTHON) tools/build_bpf.py
	@$(VENV_PYTHON) -m compileall -q src >/dev/null || true

# PYTHON, a path or a command, rebuilds .venv with a different interpreter.
ifneq ($(PYTHON),)
ifneq ($(shell tools/venv.sh --made-with "$(PYTHON)" $(VENV) && echo yes),yes)
$(INSTALLED): rebuild
endif
endif

$(INSTALLED): pyproject.toml $(wildcard requirements-dev.txt) tools/venv.sh tools/debian-packages.sh
	@tools/venv.sh $(VENV)
	@touch $@

# Add the tools for tests and static checks to .venv.
dev: venv $(INSTALLED)-dev

$(INSTALLED)-dev: $(INSTALLED) | venv
	@tools/venv.sh $(VENV) dev
	@touch $@

# Targets that need the compiled core install a compiler first, if they have the privileges.
core: packages-for-core dev
	@$(build_parts)

# A target's packages are installed together with those of .venv, so that a user without privileges gets one command.
# Without a suitable Python, nothing is installed.
CORE_PACKAGES := gcc libc6-dev python3-dev
packages-for-core:
	@for_venv=$$(tools/venv.sh --missing $(VENV)) && \
	  tools/debian-packages.sh $${for_venv:+--required} $$for_venv $(CORE_PACKAGES) >/dev/null

packages-for-demo:
	@for_venv=$$(tools/venv.sh --missing $(VENV)) && tools/debian-packages.sh --required $$for_venv curl >/dev/null

# The BPF programs of the kernel generator.
bpf: core
	@tools/debian-packages.sh clang >/dev/null
	@$(VENV_PYTHON) tools/build_bpf.py

# Update requirements-dev.txt to the newest versions that pyproject.toml allows.
lock: venv
	@$(VENV_PYTHON) tools/lock.py
	@$(MAKE) --no-print-directory dev

# Demonstrate names, a firewall, two copies of an application and an allow list with real programs.
demo: packages-for-demo venv
	@$(VENV_PYTHON) tools/demo.py

# Show one application over three hosts (as root).
demo-cluster: dev
	@tools/debian-packages.sh curl iproute2 redis-server >/dev/null
	@$(VENV_PYTHON) tools/demo_cluster.py

# One collection compiles the tests in advance. Otherwise each test process would spend ten seconds on that.
unexport PYTHONDONTWRITEBYTECODE
$(INSTALLED)-quick-tests $(INSTALLED)-slow-tests: | core
	@$(VENV_PYTHON) -m pytest --collect-only -q $(if $(findstring slow,$@),-m slow) >/dev/null || true
	@touch $@

# The slow tests run the Kubernetes node agent, which needs its extra.
$(INSTALLED)-slow-tests: $(INSTALLED)-kubernetes

test: $(INSTALLED)-quick-tests
test-slow test-no-core test-extended test-tools test-other-modes test-settings test-secure: $(INSTALLED)-slow-tests

# What the slow tests need, so that .ci/run can prepare it while other parts run.
packages-for-tests: bpf $(INSTALLED)-slow-tests
	@tools/debian-packages.sh --for-tests >/dev/null

# The number of test processes. Tests mostly wait, so it takes three to keep a core busy. With many more than 16, their
# switches would use up a user's 128 inotify instances.
APPSWITCH_TEST_JOBS ?= $(shell jobs=$$(($$(nproc) * 3)); echo $$((jobs < 16 ? jobs : 16)))

# $(call pytest,PACKAGES,ARGUMENTS)
pytest = left_out="$$(tools/debian-packages.sh $(1))" && APPSWITCH_LEFT_OUT="$$left_out" \
  $(VENV_PYTHON) -m pytest -n $(APPSWITCH_TEST_JOBS) --dist loadfile $(2) $(PYTEST_ARGS)

# The quick tests; installs a few small Debian packages if it has the privileges.
test: CORE_PACKAGES := --for-quick-tests
test: core
	@$(call pytest,--quiet --for-quick-tests,-m 'not slow')

# `make demo` and `make test` in a copy of the checkout on a bare Debian system (as root; BARE_ARGS=-h).
test-bare: venv
	@PYTHONPATH=tools $(VENV_PYTHON) -m bare $(BARE_ARGS)

# The slow tests; installs Docker, Chromium and servers (2.5 GB), but starts no service.
test-slow: bpf
	@$(call pytest,--for-tests,-m 'slow and not extended and not tooling')

# The costlier slow tests, which do not fit into CI's budget.
test-extended: bpf
	@$(call pytest,--for-tests,-m extended)

# The tests of the benchmarks, the development tools and the test support.
test-tools: bpf
	@$(call pytest,--for-tests,-m tooling)

# The modes of each test that the targets above leave out (as root).
test-other-modes: bpf
	@$(call pytest,--for-tests,-m 'other_mode and extended')

# The tests of the features again in other settings, which tests/support/settings/kinds.py describes (as root).
test-settings: bpf
	@status=0; for setting in $(SETTINGS); do \
	  $(call pytest,--for-tests,--one-mode --setting $${setting//+/ --setting } -m '$(SETTINGS_TIERS)' $(SETTINGS_TESTS)) || status=1; \
	done; exit $$status

# One test of each feature in a secure cluster (as root).
test-secure: bpf
	@$(call pytest,--for-tests,--one-mode --setting secure -m also_secure $(SETTINGS_TESTS))

# The tests of trapped calls, with Python alone and one worker.
test-no-core: core
	@export APPSWITCH_WITHOUT=core,launcher APPSWITCH_WORKERS=1 && \
	  $(call pytest,--for-tests,--one-mode -m '$(NO_CORE_TESTS)' tests/system/trap tests/system/hostile tests/system/security)

# The tests of all tiers.
test-all: test test-slow test-no-core test-extended test-tools

# The lines and branches that tests reach in all processes, with Python alone; writes build/coverage/html.
coverage: bpf $(INSTALLED)-slow-tests
	@left_out="$$(tools/debian-packages.sh $(if $(subst not slow,,$(COVERAGE_TESTS)),--for-tests,--for-quick-tests))" && \
	  PYTHONPATH=tools $(VENV_PYTHON) -m branch_coverage $(COVERAGE_ARGS) -- \
	  env -u PYTHONPATH APPSWITCH_LEFT_OUT="$$left_out" APPSWITCH_WITHOUT=core,launcher \
	  $(VENV_PYTHON) -m pytest -n $(APPSWITCH_TEST_JOBS) --dist loadfile --one-mode -m '$(COVERAGE_TESTS)' $(PYTEST_ARGS)

# The release gate or the periodic checks, which .ci/run leaves out (as root; it resumes after an interruption).
# The build comes first, so that checks which run side by side find it done.
runs_no_check = $(filter --list --help -h,$(CHECKS))
check-release: $(if $(runs_no_check),$(INSTALLED),bpf)
	@$(if $(runs_no_check),,PYTHONPATH=tests $(VENV_PYTHON) -c 'from support import needs; needs.require_released()')
	@PYTHONPATH=tools exec $(VENV_PYTHON) -m release $(CHECKS)

# $(call with_new_engine,ENGINE,VARIABLE,TESTS). The variable names the folder with the engine's programs.
with_new_engine = tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh patchelf >/dev/null && \
  for suite in $(if $($(2)),given,$(ENGINE_SUITES)); do \
    folder="$($(2))" && folder="$${folder:-$$(tools/new-engine.sh build/engines $(1) $$suite)}" && "$$folder/$(1)" --version && \
    $(2)="$$folder" $(VENV_PYTHON) -m pytest $(addprefix tests/external/containers/,$(3)) $(PYTEST_ARGS) || exit 1; \
  done

# Docker's tests with the Docker, containerd and runc of ENGINE_SUITES, or with the programs in DOCKER_DIR (as root).
test-new-docker: dev
	@$(call with_new_engine,docker,DOCKER_DIR,test_docker*.py new_docker.py)

# Podman's tests with the Podman, Netavark, crun and runc of ENGINE_SUITES, or with the programs in PODMAN_DIR (as root).
test-new-podman: dev
	@$(call with_new_engine,podman,PODMAN_DIR,test_podman*.py)

$(INSTALLED)-kubernetes: $(INSTALLED) | core
	@tools/venv.sh $(VENV) kubernetes
	@touch $@

# Build the DaemonSet's image and manifest into dist/ (IMAGE=NAME:TAG; needs micromamba).
image: core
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

# Real kubelets in namespaces, with AppSwitch installed by its manifest (as root).
test-kubernetes: kubernetes-lab
	@$(VENV_PYTHON) -m pytest tests/external/kubelets/check_*.py -o timeout=1800 -o faulthandler_timeout=0 $(PYTEST_ARGS)

# Compose files with runc and with AppSwitch, side by side (as root).
test-compose: core
	@tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh postgresql dnsmasq-base >/dev/null
	@folder="$(COMPOSE_DIR)" && folder="$${folder:-$$(tools/compose.sh build/compose)}" && \
	  COMPOSE_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/compose/check_setups.py $(PYTEST_ARGS)

# A copy's own Docker with Compose 5 on Debian's engine, and on the newest also with Buildx and Testcontainers (as root).
test-app-docker: core
	@tools/debian-packages.sh --for-tests >/dev/null && tools/debian-packages.sh patchelf >/dev/null
	@test -d build/testcontainers || $(VENV_PYTHON) -m pip install --quiet --target build/testcontainers 'testcontainers>=4,<5'
	@folder="$(COMPOSE_DIR)" && export COMPOSE_DIR="$${folder:-$$(tools/compose.sh build/compose)}" && \
	  $(VENV_PYTHON) -m pytest tests/external/containers/test_app_docker*.py $(PYTEST_ARGS) && \
	  engine="$$(tools/new-engine.sh build/engines docker experimental)" && \
	  buildx="$$(tools/new-engine.sh build/engines buildx experimental)" && \
	  DOCKER_DIR="$$engine" BUILDX_DIR="$$buildx" TESTCONTAINERS_DIR="$$PWD/build/testcontainers" \
	  $(VENV_PYTHON) -m pytest tests/external/containers/*_app_docker*.py $(PYTEST_ARGS)

# The jobs of docs/guides/nomad.md under conda-forge's Nomad, or the one in NOMAD_DIR (as root).
test-nomad: core
	@tools/debian-packages.sh docker.io containernetworking-plugins busybox-static curl iproute2 iptables gcc libc6-dev >/dev/null
	@folder="$(NOMAD_DIR)" && folder="$${folder:-$$(tools/nomad.sh build/nomad)}" && \
	  NOMAD_DIR="$$folder" $(VENV_PYTHON) -m pytest tests/external/nomad/check_jobs.py $(PYTEST_ARGS)

# examples/faults with four workers and with coverage, as an ordinary user who has installed the wheel.
test-example: core
	@tools/debian-packages.sh postgresql redis-server >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/installed/check_pytest_example.py $(PYTEST_ARGS)

# Three coding agents from npm against a scripted model, and tools from their real installers, in sandboxes (as root).
test-agents: core
	@tools/debian-packages.sh git iproute2 tmux chromium $$(command -v npm >/dev/null || echo npm) >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/agents/check_*.py -o faulthandler_timeout=0 $(PYTEST_ARGS)

# A starter project from npm in two worktrees, each with its own window of Chromium (as root).
test-starter: core
	@tools/debian-packages.sh git iproute2 chromium chromium-driver >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/starter/check_starter.py -o faulthandler_timeout=0 $(PYTEST_ARGS)

# Build a deb, an rpm, a wheel and an sdist into dist/. The first two carry conda-forge's Python, which needs micromamba.
packages: bpf
	@tools/debian-packages.sh rpm >/dev/null
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages "$(RELEASE)"

# Try the packages on bare Debian 12 and 13, and under their systemd (as root).
test-packages: packages
	@tools/debian-packages.sh debootstrap >/dev/null
	@$(VENV_PYTHON) -m pytest tests/external/installed/check_*.py -n 4 --dist loadfile -o timeout=3600 -o faulthandler_timeout=0 \
	  $(PYTEST_ARGS)

# Try the deb and the wheel on an emulated Debian 13 with systemd, AppArmor, Yama and lockdown (as root, on x86-64).
test-distro: packages
	@left_out="$$(tools/debian-packages.sh mmdebstrap e2fsprogs qemu-system-x86 openssh-client socat dnsmasq-base \
	  iproute2 git)" && test -z "$$left_out"
	@$(VENV_PYTHON) -m pytest tests/external/distro/check_*.py -v -o timeout=3600 -o faulthandler_timeout=0 $(PYTEST_ARGS)

# The demo and tests of trapped calls on Debian's kernels and on Arm, emulated (as root; KERNELS_ARGS=-h).
kernels: bpf
	@PYTHONPATH=tools $(VENV_PYTHON) -m kernels $(KERNELS_ARGS)

# Random programs, natively and under the switch (DIFF_EXAMPLES, DIFF_SEED, DIFF_PROGRAM).
differential: dev
	@tools/debian-packages.sh iproute2 >/dev/null
	@DIFF_EXAMPLES="$(DIFF_EXAMPLES)" DIFF_SEED="$(DIFF_SEED)" DIFF_PROGRAM='$(DIFF_PROGRAM)' \
	  $(VENV_PYTHON) -m pytest tests/system/differential/campaign.py -q -s -o timeout=0 -o faulthandler_timeout=0 $(PYTEST_ARGS)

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

# A thousand kills and restarts; as root, planned operations during 100,000 requests; SOAK_ARGS="-k planned --seed 1".
soak: bpf
	@tools/debian-packages.sh iproute2 iptables nftables wireguard-go wireguard-tools nginx-light postgresql gunicorn \
	  python3-flask python3-psycopg2 >/dev/null
	$(VENV_PYTHON) -m pytest -s -o faulthandler_timeout=0 $(SOAK_TESTS) --kills 1000 --within 1 --requests 100000 \
	  --handovers 100 --applications 30 --events 300 --restarts 1000 $(SOAK_ARGS)

# Reload nginx and HAProxy 100 times in each way, natively and under each generator; as root, in about 7 minutes.
# RELOADS_ARGS="'haproxy-sf*' --lane kernel --count 10".
reloads: dev bpf
	@tools/debian-packages.sh iproute2 nginx-light haproxy >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m external.reloads $(RELOADS_ARGS)

$(INSTALLED)-docs: $(INSTALLED) | venv
	@tools/venv.sh $(VENV) docs
	@touch $@

# Build the manual as a site with search. A broken link or anchor, or a file from another host, is an error.
docs: $(INSTALLED)-docs
	@PYTHONPATH=tools $(VENV_PYTHON) -m zensical build --clean
	@PYTHONPATH=tools $(VENV_PYTHON) -m website.check build/site
	@echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory build/site"

# Write docs/reference/cli.md, and the catalog that help and completion read, from the commands' definitions.
cli-reference: venv
	@$(VENV_PYTHON) tools/cli_reference.py

# Write docs/reference/python.md from the docstrings of the public Python API.
python-reference: venv
	@$(VENV_PYTHON) tools/python_reference.py

# Write docs/reference/listener-options.md from the table of a listener's socket options.
listener-reference: venv
	@$(VENV_PYTHON) tools/listener_option_reference.py

# Write docs/reference/rare-differences.md from the table of known differences.
difference-reference: venv
	@PYTHONPATH=tests $(VENV_PYTHON) tools/difference_reference.py

# Take the screenshots of docs/guides/observing.md#the-map with the browser tests, and record the README's first example.
pictures: dev
	@tools/debian-packages.sh chromium chromium-driver curl git iproute2 nodejs npm postgresql >/dev/null
	@PICTURES=docs/images $(VENV_PYTHON) -m pytest -q -s tests/system/api/test_ui_browser.py tests/system/app/test_app_example.py \
	  tests/external/programs/test_readme_picture.py "tests/system/api/test_ui_parts.py::test_refusals_lead_to_the_parts_that_are_down[Browser]"

# CPython's own network tests, natively and under the switch; writes a section of docs/results/compatibility.md.
suites: dev
	@left_out="$$(tools/debian-packages.sh python3.11 libpython3.11-testsuite)" && test -z "$$left_out"
	@PYTHONPATH=tools:tests $(VENV_PYTHON) -m suites $(SUITES_ARGS)

# The network tests of libuv, Node and Twisted under each generator (as root); writes a section of docs/results/compatibility.md.
suites-projects: bpf
	@left_out="$$(tools/debian-packages.sh cmake iproute2 nodejs xz-utils)" && test -z "$$left_out"
	@PYTHONPATH=tools:tests $(VENV_PYTHON) -m suites.projects $(SUITES_ARGS)

# About forty programs beside native, difficult situations and whole systems; writes docs/results/compatibility.md in part.
# COMPAT_ARGS="nginx", COMPAT_ARGS=--situations or COMPAT_ARGS=--systems runs fewer (as root, with micromamba).
compat: dev
	@tools/debian-packages.sh iproute2 python3 >/dev/null
	@PYTHONPATH=tests $(VENV_PYTHON) -m external.compat $(COMPAT_ARGS)

# Style, types and import layers.
lint: dev
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check --quiet .
	$(VENV)/bin/clang-format --dry-run --Werror native/*/*.[ch] native/core/*/*.[ch]
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports

# Fuzz every decoder for a minute; findings are saved in build/fuzz.
fuzz: dev
	@targets="$(FUZZ_TARGETS)" && test -n "$$targets" && mkdir -p build/fuzz && cd build/fuzz && for target in $$targets; do \
	  echo "== $$target" && PYTHONPATH=../../tools ../../$(VENV_PYTHON) -m fuzz.run $$target $(FUZZ_SECONDS) $$target || exit 1; \
	done

# Fuzz the trap handlers, then the core under sanitizers; FUZZ_SECONDS each.
fuzz-traps: core
	@PYTHONPATH=tests $(VENV_PYTHON) tests/system/hostile/fuzz.py $(FUZZ_SECONDS)
	@PYTHONPATH=tests:tools $(VENV_PYTHON) -m system.core.fuzz $(FUZZ_SECONDS)

include bench/targets.mk

# Remove .venv and everything that was generated.
clean:
	rm -rf $(VENV) build dist .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache src/*.egg-info src/appswitch/trap/*.so src/appswitch/features/containers/bin
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
