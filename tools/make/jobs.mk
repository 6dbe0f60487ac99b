# The targets check, bench and generate run the jobs that WHAT names, as in `make bench WHAT="udp streams"`.
# A job is a rule TARGET.NAME in tools/make/TARGET.mk. The comment with ## above it is its line in WHAT=help.
WHAT ?=

# $(call jobs_of,TARGET) has the names of all its jobs.
jobs_of = $(shell sed -n 's/^$(1)\.\([a-z-]*\):.*/\1/p' tools/make/$(1).mk)

# $(call chosen_jobs,TARGET,DEFAULT) has the rules to run. If one name is not a job's, no job runs.
chosen_jobs = $(call rules_for,$(1),$(or $(WHAT),$(2)))
rules_for = $(if $(filter-out $(call jobs_of,$(1)),$(2)),list-jobs.$(1),$(addprefix $(1).,$(2)))

list-jobs.%:
	@awk -F '[.:]' '/^## / { text = substr($$0, 4) } /^$*\./ { printf "%-16s %s\n", $$2, text }' tools/make/$*.mk
	@test '$(or $(WHAT),help)' = help || { echo 'WHAT=$(WHAT): choose among the jobs above.' >&2; exit 1; }
