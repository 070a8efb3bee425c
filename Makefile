# Needs git, make and Python 3.11+ with venv; everything else is fetched into .venv.
PYTHON ?= python3
BIN := .venv/bin
# It installs in seconds what takes pip a minute. Where only pip's settings lead to the packages, pip does.
UV := VIRTUAL_ENV=.venv $(BIN)/uv
# Some machines forbid Python to keep what it compiled: each process would compile it anew.
export PYTHONDONTWRITEBYTECODE =
# Many tests take the time of real servers, and a busy machine stops for seconds: a few may try once
# more, and what failed is printed. A lost commit or a second primary is final.
AGAIN := --reruns 1 --max-suite-reruns 5 --rerun-show-tracebacks \
  --rerun-except 'lost commits|two primaries'
# Most tests wait for servers: two at a time, each file by one process.
AT_ONCE ?= --numprocesses 2 --dist loadfile
# Hosts of the lab wait even more: for threshold, time-outs and each other.
AT_ONCE_IN_LAB ?= --numprocesses 3 --dist loadfile

.DEFAULT_GOAL := help
.PHONY: help demo test unit lint types docs explore sim sim-long mutations lab bench bench-salvage bench-switchover bench-once lab-long versions detection redirect package system-packages lock ci clean

help: ## what there is
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | expand -t 18

.venv/ready: requirements.lock pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	  echo "failoverd needs Python 3.11 or later: make PYTHON=/path/to/python3.11 ..." >&2; exit 1; }
	@$(PYTHON) -m venv .venv || { \
	  echo "python3 -m venv failed: on Debian and Ubuntu, apt-get install python3-venv" >&2; exit 1; }
	@sed -n '/^uv==/,/# via/p' requirements.lock >.venv/installer.lock
	$(BIN)/pip install --quiet --disable-pip-version-check --require-hashes -r .venv/installer.lock
	$(UV) pip install --quiet --require-hashes -r requirements.lock || \
	  $(BIN)/pip install --quiet --disable-pip-version-check --require-hashes -r requirements.lock
	$(UV) pip install --quiet --no-deps --no-build-isolation -e .
	@touch $@

demo: .venv/ready ## a primary, a standby, a crash, a failover: watch it on this machine (FAULT=crash|hang|stop)
	$(BIN)/failoverd demo $(if $(FAULT),--fault $(FAULT))

# What each commit is tried on; `make ci` tries the long ones, too.
WITHOUT_ROOT := not lab and not systemd and not campaign

test: .venv/ready ## what to know after a change, on real PostgreSQL servers, without root
	$(BIN)/pytest $(AT_ONCE) -m '$(WITHOUT_ROOT) and not long' tests

.PHONY: test-newest
test-newest: .venv/ready ## the same with the newest releases of all dependencies
	mkdir -p .cache
	$(BIN)/uv pip compile --quiet --upgrade --python-version 3.11 --all-extras --group dev \
	  -o .cache/newest.txt pyproject.toml requirements-build.txt
	$(PYTHON) -m venv .cache/newest
	VIRTUAL_ENV=.cache/newest $(BIN)/uv pip install --quiet -r .cache/newest.txt
	VIRTUAL_ENV=.cache/newest $(BIN)/uv pip install --quiet --no-deps --no-build-isolation -e .
	.cache/newest/bin/pytest $(AT_ONCE) -m '$(WITHOUT_ROOT) and not long' tests

unit: .venv/ready ## the decisions alone, in seconds
	$(BIN)/pytest -m '$(WITHOUT_ROOT) and not long' tests/unit tests/compatibility tests/explore

explore: .venv/ready ## every event in every state of a small world, and of two daemons over one
	$(BIN)/pytest tests/explore -s
	$(BIN)/python -m tests.explore.pair --faults $(or $(EXPLORE_FAULTS),1) --standbys $(or $(STANDBYS),1) \
	  --passes $(or $(PASSES),0) $(ORDERS)

sim: .venv/ready ## every scenario, thousands of seeds and a small world whole, in two minutes of virtual failovers
	$(BIN)/python -m tests.sim.campaign --scenarios --explore --seeds $(or $(SEEDS),5000) --seconds $(or $(SECONDS_AT_MOST),100)

sim-long: .venv/ready ## SEEDS from FIRST on, at most SECONDS_AT_MOST; a breach is told with the fewest faults
	$(BIN)/python -m tests.sim.campaign --first $(or $(FIRST),1) --seeds $(or $(SEEDS),100000) \
	  --workers $(or $(WORKERS),2) --seconds $(or $(SECONDS_AT_MOST),86400)

mutations: .venv/ready ## one deliberate defect of the decisions at a time: who finds it (fails where one is neither found nor explained)
	$(BIN)/python -m tests.sim.mutations.mutate --simulator --explore --unit --every 3 --seeds $(or $(SEEDS),60) --limit 12

.PHONY: every-step
every-step: .venv/ready ## kill the daemon wherever it calls out, and see that all is well (root; EVERY_STEP_SECONDS=900)
	$(BIN)/pytest -s -m campaign tests/lab/daemon/test_killed_at_every_step.py

.PHONY: installations
installations: .venv/ready ## installations unlike the lab's, each pair of oddities once; or SEEDS from FIRST on, SECONDS at most (root)
	$(BIN)/python -m tests.lab.harness.installations --seeds $(or $(SEEDS),0) --first $(or $(FIRST),0) \
	  --seconds $(or $(SECONDS),7200) $(ONLY)

.PHONY: next-installations
next-installations: .venv/ready ## as many of them as three minutes hold, others for each commit (root)
	$(BIN)/python -m tests.lab.harness.installations --seeds 100 --first $$(git log -1 --format=%ct) \
	  --seconds 170 --at-hand

lint: .venv/ready ## format, lint, import rules, shell
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/lint-imports
	@if command -v shellcheck >/dev/null; then shellcheck -s sh failoverd/host_program/*.sh tests/lab/other-pythons tests/lab/other-etcd && \
	    shellcheck -s sh -e SC2154 failoverd/setup/*.sh failoverd/setup/steps/*.sh; \
	  elif [ -n "$$CI" ]; then echo "shellcheck is missing" >&2; exit 1; fi

types: .venv/ready ## mypy strict, and pyright strict on the core
	$(BIN)/mypy
	$(BIN)/pyright

docs: .venv/ready ## write the generated pages of docs/
	$(BIN)/python -m tests.docs.generate

system-packages: ## what the lab needs from the distribution (Debian; root)
	./tests/lab/install-packages

lab: .venv/ready ## real hosts, real sshd, real faults (root)
	$(BIN)/pytest $(AT_ONCE_IN_LAB) -m '(lab or systemd) and not campaign' tests

bench: .venv/ready ## write outage by fault, against a floor and Patroni, into docs/performance.md (root)
	$(BIN)/python -m bench.failover --trials $(or $(TRIALS),5) --write docs/performance.md
	$(MAKE) bench-unattended

.PHONY: bench-unattended unattended long-run
bench-unattended: .venv/ready ## only the 13 unattended scenarios, against Patroni (root; LABS=6 at once, SCENARIO_TRIALS=1)
	$(BIN)/python -m bench.unattended --trials $(or $(SCENARIO_TRIALS),1) --labs $(or $(LABS),6) --write docs/performance.md

unattended: .venv/ready ## all unattended scenarios and their variants, on hosts that really boot (root)
	$(BIN)/pytest --numprocesses $(or $(LABS),3) -m lab tests/lab/unattended

long-run: .venv/ready ## FAULTS=200 of those scenarios in random order on one cluster; resumes where it stopped (root; SEED, MINUTES)
	$(BIN)/python -m tests.lab.unattended.long_run --faults $(or $(FAULTS),200) --seed $(or $(SEED),1) \
	  $(if $(MINUTES),--minutes $(MINUTES)) --directory $(or $(DIRECTORY),.cache/long-run)

.PHONY: bench-idle
bench-idle: .venv/ready ## what calm costs on all hosts, beside what Patroni takes (root)
	$(BIN)/python -m bench.idle

.PHONY: bench-health
bench-health: .venv/ready ## response time and CPU cost of health checks, beside Patroni's (root; CHECKS=300)
	$(BIN)/python -m bench.health_checks --checks $(or $(CHECKS),300)

bench-salvage: .venv/ready ## what salvage costs by megabytes of lag, into docs/performance.md (root)
	$(BIN)/python -m bench.salvage --trials $(or $(TRIALS),3) --write docs/performance.md

bench-switchover: .venv/ready ## how long nobody writes in a switchover, into docs/performance.md (root)
	$(BIN)/python -m bench.switchover --trials $(or $(TRIALS),3) --write docs/performance.md

.PHONY: bench-scale bench-scale-once
bench-scale: .venv/ready ## what many clusters cost in one daemon, into docs/performance.md (LOADS=100@1s/10s,200@1s/10s)
	$(BIN)/python -m bench.scale $(if $(LOADS),--loads $(LOADS)) $(if $(NOTE),--note "$(NOTE)") --write docs/performance.md

bench-scale-once: .venv/ready # that it works: one cluster and ten, nothing written
	$(BIN)/python -m bench.scale --loads 1@1s,10@1s --seconds 10 --settle 5 --pairs 1

bench-once: .venv/ready # that the benchmark itself works: one trial, nothing written (root)
	$(BIN)/python -m bench.failover --trials 1 --faults crash --without-patroni

lab-long: .venv/ready ## what `make lab` leaves out for its length (root)
	./tests/lab/install-browser
	$(BIN)/pytest -m campaign tests --ignore=tests/lab/detection
	$(BIN)/pytest -n 0 -m lab tests/lab/daemon/page_in_a_browser.py

versions: .venv/ready ## a failover from end to end on each major of PostgreSQL, each fetched once, by each Python, by a later etcd (root)
	$(BIN)/pytest -m lab tests/lab/environments/test_majors.py
	tests/lab/other-pythons $(PYTHONS)
	tests/lab/other-etcd

detection: .venv/ready ## try every condition on real servers, and write tests/lab/detection/tried.md (root)
	$(BIN)/pytest -m lab tests/lab/detection
	$(BIN)/python -m tests.lab.detection.page

redirect: .venv/ready ## each way of the applications, in every trouble that it is in for (root)
	$(BIN)/pytest -m lab tests/lab/redirect/test_haproxy.py tests/lab/redirect/test_pgbouncer.py \
	  tests/lab/redirect/test_virtual_ip.py tests/lab/redirect/test_dns.py \
	  tests/lab/redirect/test_two_targets.py

package: .venv/ready ## wheel, source archive, Debian package and RPM, into dist/
	packaging/build

.PHONY: soak soak-once
soak: .venv/ready ## a year in a night: faults, reloads and upgrades at random, and what has grown (MINUTES=480)
	$(BIN)/python -m bench.soak --minutes $(or $(MINUTES),480) $(if $(SEED),--seed $(SEED))

soak-once: .venv/ready # each fault, a restart, a reload and an upgrade once, in some three minutes
	$(BIN)/python -m bench.soak --minutes 0

.PHONY: package-test audit
package-test: .venv/ready ## install them on a clean Debian 12, under a real systemd, and fail over (root)
	$(BIN)/pytest -m 'lab and campaign' tests/lab/install/test_package.py

audit: .venv/ready ## what the daemon imports, against withdrawn releases and published advisories (needs their server)
	@! $(BIN)/pip install --dry-run --ignore-installed --no-deps --require-hashes \
	  -r requirements-daemon.lock 2>&1 | grep -i yanked
	@$(PYTHON) -m venv .cache/audit
	.cache/audit/bin/pip install --quiet --disable-pip-version-check pip-audit
	.cache/audit/bin/pip-audit --strict --require-hashes --disable-pip -r requirements-daemon.lock

lock: .venv/ready ## pin what is tested, at its newest release
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes --no-emit-index-url --no-header \
	  --all-extras --group dev -o requirements.lock pyproject.toml requirements-build.txt
	$(BIN)/python packaging/lock_postgresql.py
	$(BIN)/uv pip compile --quiet --universal --python-version 3.11 --generate-hashes --no-emit-index-url --no-header \
	  --no-annotate --constraint requirements.lock --extra dns -o requirements-daemon.lock pyproject.toml

ci: .venv/ready system-packages lint types ## all of it
	PYTHONASYNCIODEBUG=1 $(BIN)/pytest $(AT_ONCE) $(AGAIN) -m '$(WITHOUT_ROOT)' tests
	$(MAKE) sim
	$(MAKE) lab AT_ONCE_IN_LAB="$(AT_ONCE_IN_LAB) $(AGAIN)"
	$(MAKE) next-installations
	$(MAKE) bench-once
	$(MAKE) soak-once

clean: ## remove what make made
	rm -rf .venv .mypy_cache .ruff_cache .pytest_cache .cache

.PHONY: page
page: .venv/ready ## the status page in a real browser, and its picture for docs/ (root)
	./tests/lab/install-browser
	FAILOVERD_PICTURES=1 $(BIN)/pytest -n 0 -m lab tests/lab/daemon/page_in_a_browser.py
