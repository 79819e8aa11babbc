# Needs make and any Python 3, or uv: each target installs what it needs into .venv.
# That has the Python of .python-version, which uv finds or downloads. PYTHON=/path/to/python names one instead.

SHELL := /bin/sh
PYTHON ?=
VENV := .venv
BIN := $(VENV)/bin
PY := $(BIN)/python
STAMP := $(VENV)/.stamp
RUNTIME := $(VENV)/.stamp-runtime
DEMO := runs/demo
RAY_VERSION := 2.61.0
# Only a study of the findings trains with this optimiser, so it is no dependency of the package.
KRON_VERSION := 2.0.0
# JAX's CUDA plugin gets a folder of its own: in .venv, every process would try to load it.
# If .venv has a plugin, it is for the same CUDA, since JAX cannot load two.
CUDA_EXTRA := $(if $(wildcard $(VENV)/lib/*/site-packages/jax_cuda13_plugin),cuda13,cuda12)
CUDA_PLUGIN ?= build/$(CUDA_EXTRA)
# Each test target writes the result, the tier and the cost of every test to files of its own name in this folder.
TEST_REPORTS ?= build/test-reports
PYTEST = $(PY) -m pytest --junitxml="$(TEST_REPORTS)/$@.xml"
INSTALL_TESTS := tests/test_plain_install.py
RAY_TESTS := tests/engine/remote/test_on_ray.py tests/sweeps/test_on_ray.py
SIDE_BY_SIDE := --dist loadgroup --no-loadscope-reorder
LOCK_FLAGS := --universal --python-version $(shell cat .python-version) --no-emit-index-url --no-annotate --no-header
LOCK_UPGRADE := $(if $(UPGRADE),$(addprefix --upgrade-package=,$(UPGRADE)),--upgrade)

# An empty value lets Python keep the bytecode it compiles, whatever the calling shell says.
export PYTHONDONTWRITEBYTECODE :=

.DEFAULT_GOAL := help
.PHONY: test quick test-rest test-extended test-install test-ray test-gpu-compile
.PHONY: help setup demo check bench science format docs reference pictures notebooks lock clean

help:
	@echo "make demo    train four learners in real processes, kill two of them, replay the tape"
	@echo "make test    the quick tests, one real kill-and-replay and one browser test; make quick is the same"
	@echo "make test-rest  most other tests: processes, browser, notebooks, released runs, the manual's commands"
	@echo "make test-extended  dear further cases, for which .ci/run has no time: tests/extended.txt"
	@echo "make test-install  the main job after installing a wheel outside the checkout, without the lock"
	@echo "make test-ray   tests on Ray clusters, in a network namespace with only loopback (Linux)"
	@echo "make test-gpu-compile  compile the self-test and the presets for T4, A100 and H100; needs no GPU (Linux)"
	@echo "make check   format, lint, words, types, import order"
	@echo "make bench   benchmarks, as ratios measured here"
	@echo "make science train what docs/results/findings.md lacks, and write it anew; from nothing, many CPU hours"
	@echo "make format  let ruff format the sources"
	@echo "make docs    the manual as a site that needs no network: build/docs/index.html"
	@echo "make reference  write the manual's reference pages anew, from the code"
	@echo "make pictures   take the manual's screenshots anew"
	@echo "make notebooks  run the notebooks, and store their text and figures"
	@echo "make lock    pin the newest versions that pyproject.toml allows; UPGRADE='jax jaxlib' moves only those"
	@echo "make clean   remove .venv, caches and the demo's run"

setup: $(STAMP)

# A moved folder or a vanished interpreter makes the stamp worthless.
READY := $(shell test "$$(head -n 1 $(RUNTIME) 2>/dev/null)" = "$(CURDIR)" && $(PY) -c '' 2>/dev/null && echo yes)
ifneq ($(READY),yes)
.PHONY: $(STAMP) $(RUNTIME)
endif

$(STAMP): requirements.lock pyproject.toml .python-version .ci/install.py
	@python="$$(sh .ci/find-python "$(PYTHON)")" && "$$python" .ci/install.py

# Without the test tools and the browser.
$(RUNTIME): requirements.lock pyproject.toml .python-version .ci/install.py
	@python="$$(sh .ci/find-python "$(PYTHON)")" && "$$python" .ci/install.py runtime

# With faster steps the run would be over before its second killed learner is back.
demo: $(RUNTIME)
	@$(PY) .ci/install.py accelerator
	rm -rf $(DEMO)
	$(BIN)/workbench train --preset tiny-4 --set rounds=380 --set machine.min_step_s=0.075 \
		--faults data/two-kills.toml --out $(DEMO)
	$(BIN)/workbench replay $(DEMO)
	@$(PY) -m tests.benchmarks.bar $(DEMO)
	@echo
	@echo "To open this run in the dashboard:"
	@echo "$(BIN)/workbench serve $(DEMO)"

# It names its files, because collecting all others would take a third of its time.
test: $(STAMP)
	PYTHONHASHSEED=0 $(PYTEST) $(SIDE_BY_SIDE) --numprocesses auto --maxprocesses 4 -m quick @tests/quick.txt

quick: test

# One worker has the clusters and browsers, which often wait. The other two compute meanwhile.
test-rest: $(STAMP)
	PYTHONHASHSEED=0 $(PYTEST) $(SIDE_BY_SIDE) --numprocesses 3 -m "not quick and not extended and not apart"

test-extended: $(STAMP)
	PYTHONHASHSEED=0 $(PYTEST) $(SIDE_BY_SIDE) --numprocesses 3 -m extended

test-install: $(STAMP)
	$(PYTEST) -m apart $(INSTALL_TESTS)

test-ray: $(STAMP)
	$(PY) -m pip -qq --disable-pip-version-check install --constraint requirements.lock ray==$(RAY_VERSION)
	.ci/on-loopback $(PYTEST) -m apart $(RAY_TESTS)

$(CUDA_PLUGIN)/.stamp: $(STAMP)
	$(PY) -m pip -qq --disable-pip-version-check install --no-compile --upgrade --target "$(CUDA_PLUGIN)" \
		"jax-$(CUDA_EXTRA)-plugin[with-cuda]==$$($(PY) -c 'import jaxlib.version; print(jaxlib.version.__version__)')"
	touch "$@"

test-gpu-compile: $(CUDA_PLUGIN)/.stamp
	PYTHONPATH="$(CUDA_PLUGIN)" $(PY) -m tests.gpu_compile $(GPUS)

check: $(STAMP)
	$(PY) -m ruff format --check .
	$(PY) -m ruff check .
	$(PY) .ci/check_words.py
	$(PY) -m mypy
	$(BIN)/lint-imports

bench: $(STAMP)
	$(PY) -m tests.benchmarks

science: $(STAMP)
	$(PY) -m pip -qq --disable-pip-version-check install --constraint requirements.lock distributed-kron==$(KRON_VERSION)
	$(PY) -m docs.make.findings

format: $(STAMP)
	$(PY) -m ruff format .
	$(PY) -m ruff check --fix .

docs: $(STAMP)
	$(PY) -m sphinx --fail-on-warning --quiet docs build/docs
	@echo "open build/docs/index.html"

reference: $(STAMP)
	$(PY) -m docs.make.reference

pictures: $(STAMP)
	$(PY) -m docs.make.pictures

notebooks: $(STAMP)
	$(PY) -m docs.make.notebooks

lock: $(STAMP)
	echo python | $(BIN)/uv pip compile --quiet $(LOCK_UPGRADE) --python-preference only-system $(LOCK_FLAGS) \
		--excludes /dev/stdin --extra dev --extra tasks pyproject.toml --output-file requirements.lock

clean:
	rm -rf $(VENV) $(DEMO) build .pytest_cache .ruff_cache .mypy_cache .import_linter_cache .hypothesis *.egg-info
	find workbench tests -name __pycache__ -type d -prune -exec rm -rf {} +
