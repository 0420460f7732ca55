# `make NAME` runs the tox environment NAME. Only Python, git and make are required.
PYTHON ?= python3
ENVIRONMENTS = test test-more test-slow lint docs format benchmark oldest latest django6 package constraints

.PHONY: help check clean demo logs programs $(ENVIRONMENTS)

help: .venv-tox/installed
	@.venv-tox/bin/tox list

$(ENVIRONMENTS): .venv-tox/installed
	.venv-tox/bin/tox run -e $@ -- $(ARGS)

# Run lint and test-more in parallel, because mypy uses only one core.
check: test
	.venv-tox/bin/tox run-parallel --parallel all --parallel-live -e lint,test-more

# tox reports Ctrl-C as a failure, so `demo` and `logs` use it only for installation.
# Its output is shown only if the installation fails.
INSTALL = echo "Installing into .tox/$@ ..."; trap 'exit 0' INT; \
	.venv-tox/bin/tox run -e $@ >.venv-tox/$@.log 2>&1 || { cat .venv-tox/$@.log; exit 1; }

demo: .venv-tox/installed
	@$(INSTALL)
	exec .tox/demo/bin/python examples/demo.py $(ARGS)

logs: .venv-tox/installed
	@$(INSTALL)
	cd examples && exec ../.tox/logs/bin/python -m logs run \
		--url file:../.tox/logs.db --spool ../.tox/logs-spool --generate 20 $(ARGS)

programs: .venv-tox/installed
	.venv-tox/bin/tox run -m $@ -- $(ARGS)

# The stamp file is created last, so a failed installation is retried from scratch.
.venv-tox/installed: constraints.txt
	$(PYTHON) -m venv --clear $(@D)
	$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt tox-uv
	touch $@

clean:
	rm -rf .venv-tox .tox .cache .*_cache .hypothesis build dist benchmarks/.cache tests/conformance/sqlalchemy_suite/.cache
