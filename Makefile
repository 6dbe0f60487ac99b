# Every target works from a fresh clone: it does its own setup first.
# This file has the everyday targets. The files in tools/make/ have the setup, and the rarer jobs that WHAT chooses.
SHELL := /bin/bash
.DEFAULT_GOAL := help
# Prerequisites are made in their order, so that packages are installed before anything is built.
.NOTPARALLEL:
.PHONY: help demo lint docs test-unit test test-bare test-slow test-secure test-no-core coverage check-release packages image clean

define HELP
Start     make demo           Try AppSwitch with real programs
          make venv           Install .venv/bin/appswitch
Develop   make core           Add the development tools and the compiled core
          make bpf            Add the hooks of the kernel generator
          make lint           Check style, types and import layers
          make docs           Build the manual into build/site
          make generate       Write the manual's generated pages *
          make lock           Renew the pinned versions of the libraries
          make clean          Remove .venv and everything that was built
Test      make test-unit      Run only the unit tests
          make test           Run the quick tests: PYTEST_ARGS="-k nginx"
          make test-bare      Run the demo and quick tests on a bare Debian
          make test-slow      Run the slow tests; installs 2.5 GB of packages
          make test-secure    Test each feature in a secure cluster
          make test-no-core   Test trapped calls with Python alone
          make coverage       Show the code that the tests reach
          make check          Run a rarer check: WHAT=fuzz *
Measure   make bench          Run a benchmark: WHAT=udp *
Release   make check-release  Run the gate or periodic checks: CHECKS=-h
          make packages       Build a deb, an rpm, a wheel and an sdist
          make image          Build the image for Kubernetes: IMAGE=NAME:TAG
* WHAT=help lists the jobs of this target.
endef

help:
	@:$(info $(HELP))

# Extra arguments for pytest: make test PYTEST_ARGS="-k nginx"
PYTEST_ARGS ?=
# The options of `make test-bare`. BARE_ARGS=-h lists them.
BARE_ARGS ?=
# Which tests `make test-no-core` runs, by their markers.
NO_CORE_TESTS ?= not other_mode and not same_without_core and not extended
# Which tests `make coverage` runs, by their markers. COVERAGE_ARGS=--append adds the run to the earlier ones.
COVERAGE_TESTS ?= not slow
COVERAGE_ARGS ?=
# The checks and options of `make check-release`: CHECKS="soak compat", CHECKS="--oldest 60", CHECKS=--list, CHECKS=-h.
CHECKS ?=
# The release number, which follows the version in the names of the deb and the rpm.
RELEASE ?= 1
# The name that `make image` gives the DaemonSet's image, also in the manifest.
IMAGE ?= localhost/appswitch:latest

include $(addprefix tools/make/,setup.mk jobs.mk check.mk bench.mk generate.mk)

# Demonstrate names, a firewall, two copies of an application and an allow list with real programs.
demo: step.packages-for-demo venv
	@$(VENV_PYTHON) tools/demo.py

# Style, types and import layers.
lint: step.dev
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check --quiet .
	$(VENV)/bin/clang-format --dry-run --Werror native/*/*.[ch] native/core/*/*.[ch]
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports

# Build the manual as a site with search. A broken link or anchor, or a file from another host, is an error.
docs: $(INSTALLED)-docs
	@PYTHONPATH=tools $(VENV_PYTHON) -m zensical build --clean
	@PYTHONPATH=tools $(VENV_PYTHON) -m website.check build/site
	@echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory build/site"

# The quick tests that need no switch. They compute all the time, so one process for each core is enough.
test-unit: CORE_PACKAGES := --for-quick-tests
test-unit: APPSWITCH_TEST_JOBS := $(shell nproc)
test-unit: core
	@$(call pytest,--quiet --for-quick-tests,-q -m 'not slow' tests/unit)

# The quick tests; installs a few small Debian packages if it has the privileges.
test: CORE_PACKAGES := --for-quick-tests
test: core $(INSTALLED)-quick-tests
	@$(call pytest,--quiet --for-quick-tests,-m 'not slow')

# `make demo` and `make test` in a copy of the checkout on a bare Debian system (as root).
test-bare: venv
	@PYTHONPATH=tools $(VENV_PYTHON) -m bare $(BARE_ARGS)

# The slow tests; installs Docker, Chromium and servers (2.5 GB), but starts no service.
test-slow: $(SLOW_SETUP)
	@$(call pytest,--for-tests,-m 'slow and not extended and not tooling')

# One test of each feature in a secure cluster (as root).
test-secure: $(SLOW_SETUP)
	@$(call pytest,--for-tests,--one-mode --setting secure -m also_secure $(SETTINGS_TESTS))

# The tests of trapped calls, with Python alone and one worker.
test-no-core: core $(INSTALLED)-slow-tests
	@export APPSWITCH_WITHOUT=core,launcher APPSWITCH_WORKERS=1 && \
	  $(call pytest,--for-tests,--one-mode -m '$(NO_CORE_TESTS)' tests/system/trap tests/system/hostile tests/system/security)

# The lines and branches that tests reach in all processes, with Python alone; writes build/coverage/html.
coverage: $(SLOW_SETUP)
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

# Build a deb, an rpm, a wheel and an sdist into dist/. The first two carry conda-forge's Python, which needs micromamba.
packages: bpf
	@tools/debian-packages.sh rpm >/dev/null
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages "$(RELEASE)"

# Build the DaemonSet's image and manifest into dist/ (IMAGE=NAME:TAG; needs micromamba).
image: core
	@left_out="$$(tools/debian-packages.sh patchelf)" && test -z "$$left_out"
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages.image dist "$(IMAGE)"

# Remove .venv and everything that was generated.
clean:
	rm -rf $(VENV) build dist .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache src/*.egg-info src/appswitch/trap/*.so src/appswitch/features/containers/bin
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
