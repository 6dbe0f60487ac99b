# Creates .venv, builds the compiled parts, and installs what the tests need.
# A rule named step.NAME is only a prerequisite of other rules.
.PHONY: venv core bpf lock packages-for-tests step.rebuild step.dev step.packages-for-core step.packages-for-demo \
  step.kubernetes-lab

VENV := .venv
VENV_PYTHON := $(VENV)/bin/python
INSTALLED := $(VENV)/.installed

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
$(INSTALLED): step.rebuild
endif
endif

$(INSTALLED): pyproject.toml $(wildcard requirements-dev.txt) tools/venv.sh tools/debian-packages.sh
	@tools/venv.sh $(VENV)
	@touch $@

# Add the tools for tests and static checks to .venv.
step.dev: venv $(INSTALLED)-dev

$(INSTALLED)-dev: $(INSTALLED) | venv
	@tools/venv.sh $(VENV) dev
	@touch $@

# Targets that need the compiled core install a compiler first, if they have the privileges.
core: step.packages-for-core step.dev
	@$(build_parts)

# A target's packages are installed together with those of .venv, so that a user without privileges gets one command.
# Without a suitable Python, nothing is installed.
CORE_PACKAGES := gcc libc6-dev python3-dev
step.packages-for-core:
	@for_venv=$$(tools/venv.sh --missing $(VENV)) && \
	  tools/debian-packages.sh $${for_venv:+--required} $$for_venv $(CORE_PACKAGES) >/dev/null

step.packages-for-demo:
	@for_venv=$$(tools/venv.sh --missing $(VENV)) && tools/debian-packages.sh --required $$for_venv curl >/dev/null

# The BPF programs of the kernel generator.
bpf: core
	@tools/debian-packages.sh clang >/dev/null
	@$(VENV_PYTHON) tools/build_bpf.py

# Update requirements-dev.txt to the newest versions that pyproject.toml allows.
lock: venv
	@$(VENV_PYTHON) tools/lock.py
	@$(MAKE) --no-print-directory step.dev

$(INSTALLED)-docs: $(INSTALLED) | venv
	@tools/venv.sh $(VENV) docs
	@touch $@

$(INSTALLED)-kubernetes: $(INSTALLED) | core
	@tools/venv.sh $(VENV) kubernetes
	@touch $@

build/kubernetes/bin/kubelet:
	@command -v micromamba >/dev/null || { echo "Kubernetes is installed from conda-forge, which needs micromamba:" \
	  "put it on the path (https://mamba.readthedocs.io), then try again." >&2; exit 1; }
	@micromamba create --yes --quiet --prefix "$$PWD/build/kubernetes" --override-channels --channel conda-forge \
	  kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd coredns

# The programs and the image for a cluster of real kubelets.
step.kubernetes-lab: core $(INSTALLED)-kubernetes build/kubernetes/bin/kubelet
	@left_out="$$(tools/debian-packages.sh patchelf containerd runc containernetworking-plugins busybox-static iproute2 \
	  iptables openssl curl procps debootstrap python3 nginx-light wrk)" && test -z "$$left_out"
	@PYTHONPATH=tools $(VENV_PYTHON) -m packages.image build/image

# One collection compiles the tests in advance. Otherwise each test process would spend ten seconds on that.
unexport PYTHONDONTWRITEBYTECODE
$(INSTALLED)-quick-tests $(INSTALLED)-slow-tests: | core
	@$(VENV_PYTHON) -m pytest --collect-only -q $(if $(findstring slow,$@),-m slow) >/dev/null || true
	@touch $@

# The slow tests run the Kubernetes node agent, which needs its extra.
$(INSTALLED)-slow-tests: $(INSTALLED)-kubernetes

SLOW_SETUP := bpf $(INSTALLED)-slow-tests

# What the slow tests need, so that .ci/run can prepare it while other parts run.
packages-for-tests: $(SLOW_SETUP)
	@tools/debian-packages.sh --for-tests >/dev/null

# The number of test processes. Tests mostly wait, so it takes three to keep a core busy. With many more than 16, their
# switches would use up a user's 128 inotify instances.
APPSWITCH_TEST_JOBS ?= $(shell jobs=$$(($$(nproc) * 3)); echo $$((jobs < 16 ? jobs : 16)))

# $(call pytest,PACKAGES,ARGUMENTS)
pytest = left_out="$$(tools/debian-packages.sh $(1))" && APPSWITCH_LEFT_OUT="$$left_out" \
  $(VENV_PYTHON) -m pytest -n $(APPSWITCH_TEST_JOBS) --dist loadfile $(2) $(PYTEST_ARGS)
