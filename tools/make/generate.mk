# The jobs of `make generate`, which write files that are committed. By default, it writes the four pages.
.PHONY: generate $(addprefix generate.,$(call jobs_of,generate))
generate: $(call chosen_jobs,generate,cli python listeners differences)

## docs/reference/cli.md, and the catalog that help and completion read
generate.cli: venv
	@$(VENV_PYTHON) tools/cli_reference.py

## docs/reference/python.md, from the docstrings of the public API
generate.python: venv
	@$(VENV_PYTHON) tools/python_reference.py

## docs/reference/listener-options.md, from the table of those options
generate.listeners: venv
	@$(VENV_PYTHON) tools/listener_option_reference.py

## docs/reference/rare-differences.md, from the table of known differences
generate.differences: venv
	@PYTHONPATH=tests $(VENV_PYTHON) tools/difference_reference.py

## The screenshots of the map, and the recording of the README's first example
generate.pictures: step.dev
	@tools/debian-packages.sh chromium chromium-driver curl git iproute2 nodejs npm postgresql >/dev/null
	@PICTURES=docs/images $(VENV_PYTHON) -m pytest -q -s tests/system/api/test_ui_browser.py tests/system/app/test_app_example.py \
	  tests/external/programs/test_readme_picture.py "tests/system/api/test_ui_parts.py::test_refusals_lead_to_the_parts_that_are_down[Browser]"
