# The targets of .ci/run, of which only one has tests.
.DEFAULT:
	@true

test-slow:
	@$(INTERPRETER) -m pytest -p support.flaky -p support.tiers -p xdist -n1 $(PYTEST_ARGS)
