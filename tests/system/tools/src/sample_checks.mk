check-release:
	@exec $(INTERPRETER) $(SCRIPT) $(CHECKS)

check: $(WHAT)

fails:
	@echo the cause >&2; false

skips:
	printf 'import pytest\ndef test_it(): pytest.skip("no reason")' >build/test_it.py
	PYTHONPATH=$(TESTS) PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 $(INTERPRETER) -m pytest -p support.tiers build/test_it.py

passes:
	test -z "$(PYTEST_ARGS)"
	echo figures >>docs/results/performance.md

edits:
	echo edited >code; echo original >code

# The first run leaves a daemon that only SIGKILL ends, and waits for an interruption.
hangs: build/daemon
.PRECIOUS: build/daemon
build/daemon:
	trap 'touch build/cleaned; exit' INT; \
	  setsid --fork sh -c 'trap "" INT TERM; echo $$$$ >$@; exec sleep 600'; \
	  while sleep 0.1; do :; done

pipe:
	$(END)

sleeps:
	sleep $(FOR)
