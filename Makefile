# Needs git, make and Python 3.15 with venv; everything else is fetched into .venv.
PYTHON ?= python3
# It only creates .venv. The scripts in packaging/ would take it for a Python with the build tools.
unexport PYTHON
BIN := .venv/bin
# uv is much faster than pip. pip is the fallback if only its configuration can reach the index.
UV := VIRTUAL_ENV=.venv $(BIN)/uv
# Allow bytecode caching even if the environment disables it, or every process would recompile.
export PYTHONDONTWRITEBYTECODE =
# Many tests depend on the timing of real servers, and a busy machine can stall for seconds. A few
# failures are therefore printed and retried once. A lost commit or a second primary is never retried.
AGAIN := --reruns 1 --max-suite-reruns 5 --rerun-show-tracebacks \
  --rerun-except 'lost commits|two primaries'
# Tests mostly wait for servers, so two run in parallel. Each file stays in one process.
AT_ONCE ?= --numprocesses 2 --dist loadfile
# Lab tests wait even more, for detection thresholds, timeouts and other hosts.
AT_ONCE_IN_LAB ?= --numprocesses 3 --dist loadfile
# The long tests, which only CI adds, mostly wait for leases to expire.
AT_ONCE_IN_CI ?= --numprocesses 4 --dist loadfile

# The tests that need no root. `make ci` runs them all. `make test` omits the long ones, and those
# of the lab's harness, because collecting that folder alone takes seconds.
WITHOUT_ROOT := not lab and not systemd and not campaign

.DEFAULT_GOAL := help

.venv/ready: requirements.lock pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' || { \
	  echo "failoverd needs Python 3.15 or later, but $(PYTHON) is older or missing." >&2; \
	  echo "Install it, for example with: uv python install 3.15" >&2; \
	  echo "Then run: make PYTHON=python3.15 $(MAKECMDGOALS)" >&2; exit 1; }
	@$(PYTHON) -m venv --clear .venv || { \
	  echo "Python's venv module failed. On Debian and Ubuntu, install python3.15-venv." >&2; exit 1; }
	@sed -n '/^uv==/,/# via/p' requirements.lock >.venv/installer.lock
	$(BIN)/pip install --quiet --disable-pip-version-check --require-hashes -r .venv/installer.lock
	$(UV) pip install --quiet --require-hashes -r requirements.lock || \
	  $(BIN)/pip install --quiet --disable-pip-version-check --require-hashes -r requirements.lock
	$(UV) pip install --quiet --no-deps --no-build-isolation -e .
	@touch $@

# Ansible has an environment of its own, so that `make demo` and `make test` do not fetch it.
.cache/ansible/ready: requirements-ansible.lock | .venv/ready
	$(PYTHON) -m venv --clear .cache/ansible
	VIRTUAL_ENV=.cache/ansible $(BIN)/uv pip install --quiet --require-hashes -r $< || \
	  .cache/ansible/bin/pip install --quiet --disable-pip-version-check --require-hashes -r $<
	@touch $@

# `make` lists the first two groups, and `make help-all` every group.
LIST_TARGETS = awk -F ':.*\#\# ' -v groups=$(1) '/^\#\#@/ { if (groups-- == 0) exit; print gap substr($$0, 5); gap = "\n" } \
  /^[a-z%-]+:.*\#\# / { printf "  %-20s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ The three levels of verification (docs/contributing.md)
.PHONY: test ci qualify

test: .venv/ready ## while working: the quick tests, including a failover between real PostgreSQL servers
	$(BIN)/pytest $(AT_ONCE) -m '$(WITHOUT_ROOT) and not long' --ignore=tests/lab tests

ci: .venv/ready ## before merging: everything that CI runs (root)
	$(MAKE) --jobs 2 --output-sync system-packages types lint-ansible
	$(MAKE) lint
	$(BIN)/python -m compileall -q failoverd # lab hosts cannot cache bytecode
	$(BIN)/pytest $(AT_ONCE_IN_CI) $(AGAIN) -m '$(WITHOUT_ROOT)' tests
	$(MAKE) sim SECONDS_AT_MOST=60 # `make qualify` runs all of it
	$(MAKE) lab AT_ONCE_IN_LAB="$(AT_ONCE_IN_LAB) $(AGAIN)"
	$(MAKE) bench-once

QUALIFY = $(BIN)/python -m tests.qualify --labs $(or $(LABS),3) $(if $(ONLY),--only $(ONLY)) \
  $(if $(SELECT),--select $(SELECT))

qualify: .venv/ready ## before a release with SELECT=cited, and nightly with MINUTES=240: what CI omits (root; LABS=3, ONLY=words, SELECT=new|failed|skipped)
	$(BIN)/python -m compileall -q failoverd # lab hosts cannot cache bytecode
	exec $(QUALIFY) $(if $(MINUTES),--minutes $(MINUTES)) -- $(AGAIN)

##@ Daily work
.PHONY: demo unit lint types docs sim qualify-report release clean help help-all

demo: .venv/ready ## run a primary and a standby on this machine and watch a failover (FAULT=crash|hang|stop|disk)
	$(BIN)/failoverd demo $(if $(FAULT),--fault $(FAULT))

unit: .venv/ready ## run the tests that need no servers
	$(BIN)/pytest -m '$(WITHOUT_ROOT) and not long' tests/unit tests/compatibility tests/explore

lint: .venv/ready ## check formatting, lint rules, import rules and shell scripts
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/lint-imports
	@if command -v shellcheck >/dev/null; then shellcheck -s sh failoverd/host_program/*/*.sh tests/lab/other-* tests/lab/from-debian-13 \
	    tests/lab/harness/programs/clean_up.sh packaging/removal-notice packaging/release && \
	    shellcheck -s sh -e SC2154 failoverd/setup/*/*.sh; \
	  elif [ -n "$$CI" ]; then echo "shellcheck is missing" >&2; exit 1; fi

types: .venv/ready ## run mypy in strict mode, and pyright in strict mode on the core
	$(BIN)/mypy
	$(BIN)/pyright

docs: .venv/ready ## regenerate the generated pages in docs/
	$(BIN)/python -m tests.docs.generate

sim: .venv/ready ## run all simulator scenarios, a thousand random seeds and the model check (up to half an hour; SECONDS_AT_MOST)
	$(BIN)/python -m tests.sim.campaign --scenarios --explore --seeds $(or $(SEEDS),1000) --seconds $(or $(SECONDS_AT_MOST),86400)

qualify-report: .venv/ready ## print how much of `make qualify` has passed, and run nothing (ONLY, SELECT)
	$(QUALIFY) --report

release: .venv/ready ## build the packages from a clean tree, twice, into dist/VERSION, and say how much of `make qualify` was run
	packaging/release

clean: ## remove the virtual environment and caches
	rm -rf .venv .mypy_cache .ruff_cache .pytest_cache .cache

help: ## list these targets
	@$(call LIST_TARGETS,2)

help-all: ## list every target, including those for single features, campaigns and benchmarks
	@$(call LIST_TARGETS,-1)

##@ The lab, the explorer and the mutations
.PHONY: system-packages lint-ansible lab explore mutations

system-packages: ## install the system packages that the lab needs (Debian; root)
	./tests/lab/install-packages

lint-ansible: .cache/ansible/ready ## check the syntax of the Ansible role and its example, and run ansible-lint
	cd deploy/ansible && export PATH="$(CURDIR)/.cache/ansible/bin:$$PATH" LC_ALL=C.UTF-8 && \
	  ansible-playbook --syntax-check -i inventory.yml playbook.yml </dev/null && \
	  ansible-lint --project-dir . </dev/null

lab: .venv/ready ## run the tests on lab hosts with real sshd and injected faults (root)
	$(BIN)/pytest $(AT_ONCE_IN_LAB) -m '(lab or systemd) and not campaign' tests

explore: .venv/ready ## check every event in every state of a small cluster model, with one and with two daemons
	$(BIN)/pytest tests/explore -s
	$(BIN)/python -m tests.explore.pair --faults $(or $(EXPLORE_FAULTS),1) --standbys $(or $(STANDBYS),1) \
	  --passes $(or $(PASSES),0) $(ORDERS)

mutations: .venv/ready ## inject one defect at a time into decisions, effects and scripts; fails if one is neither detected nor explained
	$(BIN)/python -m tests.sim.mutations.mutate --simulator --explore --unit --every 3 --seeds $(or $(SEEDS),60) --limit 12

##@ Start gates, restarts and the dead-man switch
.PHONY: unattended safeguards harm long-run year harsh-storms ways-out bench-storms-mix

unattended: .venv/ready ## all unattended scenarios and their variants, on hosts that really boot (root)
	$(BIN)/pytest --numprocesses $(or $(LABS),3) -m lab tests/lab/unattended

safeguards: .venv/ready ## check that the start gate and the dead-man switch cause no outage and no second primary (root; LABS=3, ONLY=words)
	$(BIN)/pytest --numprocesses $(or $(LABS),3) -m lab tests/lab/safeguards --ignore=tests/lab/safeguards/test_harm.py \
	  $(if $(ONLY),-k '$(ONLY)')

harm: .venv/ready ## check that no harmless condition of `make detection` stops a protected primary (root; LABS=3, ONLY=words)
	$(BIN)/pytest --numprocesses $(or $(LABS),3) --dist loadgroup --verbose -m campaign \
	  tests/lab/safeguards/test_harm.py $(if $(ONLY),-k '$(ONLY)')

ways-out: .venv/ready ## end the primary in every situation, and follow only the steps of `status`; resumable (root; SEEDS=100, FIRST, LABS=3, ONLY=words, AGAIN=1; DRAWN=1 draws loads and faults instead)
	$(BIN)/python -m tests.lab.ways_out.campaign --seeds $(or $(SEEDS),100) --first $(or $(FIRST),1) --labs $(or $(LABS),3) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(DIRECTORY),--directory $(DIRECTORY)) $(if $(AGAIN),--again) $(if $(DRAWN),--drawn) $(if $(PATRONI),--patroni)

long-run: .venv/ready ## FAULTS=200 of those scenarios in random order on one cluster; resumes where it stopped (root; SEED, MINUTES)
	$(BIN)/python -m tests.lab.unattended.long_run --faults $(or $(FAULTS),200) --seed $(or $(SEED),1) \
	  $(if $(MINUTES),--minutes $(MINUTES)) --directory $(or $(DIRECTORY),.cache/long-run)

year: .venv/ready ## a simulated year on one loaded cluster, with growth, replaced secrets, upgrades and a fault each month (root)
	$(BIN)/pytest -s -m campaign tests/lab/unattended/test_year.py

harsh-storms: .venv/ready ## storms with starved hosts, frozen disks, image restores and removed safeguards; resumable (root; SEEDS=60, FIRST, LABS=3)
	$(BIN)/python -m bench.storms --harsh --seeds $(or $(SEEDS),60) --first $(or $(FIRST),1) --labs $(or $(LABS),3) \
	  $(if $(DIRECTORY),--directory $(DIRECTORY))

bench-storms-mix: .venv/ready ## the same for failoverd alone, on 100 other seeds, also with three nodes and synchronous replication (root)
	$(BIN)/python -m bench.storms --mix --without-patroni --seeds $(or $(SEEDS),100) --first $(or $(FIRST),101) \
	  --labs $(or $(LABS),3)

##@ Other features
.PHONY: alerts keeper keeper-storms slots sites redirect detection page ansible

lab-%: .venv/ready ## run all tests in one folder of tests/lab, as in `make lab-fencing` (root; LABS=2, ONLY=words)
	$(BIN)/pytest --numprocesses $(or $(LABS),2) -m lab tests/lab/$* $(if $(ONLY),-k '$(ONLY)')

keeper: lab-keeper ## test the keeper and `synchronous: strict` on lab hosts (root; LABS=2, ONLY=words)
slots: lab-slots ## compare a subscriber, pg_recvlogical and Debezium with the commit ledger through failovers (root, Java 17; LABS=2, ONLY=words)
sites: lab-sites ## test failovers within and between sites that are 40 ms apart (root; LABS=2, ONLY=words)

alerts: .venv/ready ## check which notifications each fault causes, with a real Prometheus and Alertmanager (root; LABS=2)
	$(BIN)/pytest --numprocesses $(or $(LABS),2) -m lab tests/lab/daemon/test_alert_deliveries.py \
	  tests/lab/daemon/test_alertmanager.py tests/lab/daemon/test_prometheus.py

keeper-storms: .venv/ready ## storms that stop, kill, pause and upgrade the daemon while commits need the keeper; resumable (root; SEEDS=50, FIRST, LABS=3)
	$(BIN)/python -m bench.storms --waits --seeds $(or $(SEEDS),50) --first $(or $(FIRST),1) --labs $(or $(LABS),3) \
	  $(if $(DIRECTORY),--directory $(DIRECTORY))

redirect: .venv/ready ## test each redirect target under all its failure scenarios (root)
	$(BIN)/pytest -m lab tests/lab/redirect/test_haproxy.py tests/lab/redirect/test_pgbouncer.py \
	  tests/lab/redirect/test_virtual_ip.py tests/lab/redirect/test_dns.py

detection: .venv/ready ## test every failure condition on real servers and write tests/lab/detection/tried.md (root)
	$(BIN)/pytest -m lab tests/lab/detection
	$(BIN)/python -m tests.lab.detection.page

page: .venv/ready ## test the status page in a real browser and update its screenshot in docs/ (root)
	./tests/lab/install-browser
	FAILOVERD_PICTURES=1 $(BIN)/pytest -n 0 -m lab tests/lab/daemon/page_in_a_browser.py

ansible: .cache/ansible/ready ## run the Ansible role on hosts that really boot (root; ONLY=words, ANSIBLE_BIN=another version's directory)
	$(BIN)/pytest -m campaign tests/lab/install/test_ansible.py $(if $(ONLY),-k '$(ONLY)')

##@ Long campaigns
.PHONY: sim-long lab-long every-step installations next-installations versions test-newest soak soak-once

sim-long: .venv/ready ## simulate SEEDS seeds from FIRST for up to SECONDS_AT_MOST; minimizes any violation found
	$(BIN)/python -m tests.sim.campaign --first $(or $(FIRST),1) --seeds $(or $(SEEDS),100000) \
	  --workers $(or $(WORKERS),2) --seconds $(or $(SECONDS_AT_MOST),86400)

lab-long: .venv/ready ## run the slow tests that `make lab` omits (root)
	./tests/lab/install-browser
	$(BIN)/pytest -m campaign tests --ignore=tests/lab/detection --ignore=tests/lab/safeguards/test_harm.py
	$(BIN)/pytest -n 0 -m lab tests/lab/daemon/page_in_a_browser.py
	$(MAKE) next-installations

every-step: .venv/ready ## kill the daemon at each action and journal write, and check that it recovers (root; EVERY_STEP_SECONDS=900, KEEPER=1, ONLY=words)
	EVERY_STEP_KEEPER=$(KEEPER) $(BIN)/pytest -s -m campaign $(if $(ONLY),-k '$(ONLY)') tests/lab/daemon/test_killed_at_every_step.py \
	  $(if $(KEEPER),,tests/lab/nodes/test_interrupted_add_and_remove.py \
	  tests/lab/rebuild/test_killed_during_rebuild.py tests/lab/daemon/test_rolling_restart_killed.py \
	  tests/lab/daemon/test_reboot_interrupted.py tests/lab/safeguards/test_power_cut_at_every_step.py)

installations: .venv/ready ## test every pair of installation variants, or SEEDS random ones from FIRST for up to SECONDS (root)
	$(BIN)/python -m tests.lab.harness.clusters.installations --seeds $(or $(SEEDS),0) --first $(or $(FIRST),0) \
	  --seconds $(or $(SECONDS),7200) $(ONLY)

next-installations: .venv/ready ## test random installation variants for four minutes, seeded by the commit (root)
	$(BIN)/python -m tests.lab.harness.clusters.installations --seeds 100 --first $$(git log -1 --format=%ct) \
	  --seconds 240 --at-hand

versions: .venv/ready ## test each PostgreSQL major version (downloaded once), and a newer etcd and PgBouncer (root)
	$(BIN)/pytest -m lab tests/lab/environments/test_majors.py tests/lab/environments/test_newest_major.py
	tests/lab/other-etcd
	tests/lab/other-pgbouncer

test-newest: .venv/ready ## run `make test` with the newest releases of all dependencies
	mkdir -p .cache
	$(BIN)/uv pip compile --quiet --upgrade --python-version 3.15 --all-extras --group dev \
	  -o .cache/newest.txt pyproject.toml requirements-build.txt
	$(PYTHON) -m venv .cache/newest
	VIRTUAL_ENV=.cache/newest $(BIN)/uv pip install --quiet -r .cache/newest.txt
	VIRTUAL_ENV=.cache/newest $(BIN)/uv pip install --quiet --no-deps --no-build-isolation -e .
	.cache/newest/bin/pytest $(AT_ONCE) -m '$(WITHOUT_ROOT) and not long' tests

soak: .venv/ready ## run random faults, reloads and upgrades for hours, and check for resource growth (MINUTES=480)
	$(BIN)/python -m bench.soak --minutes $(or $(MINUTES),480) $(if $(SEED),--seed $(SEED))

soak-once: .venv/ready ## run each soak action once (about three minutes)
	$(BIN)/python -m bench.soak --minutes 0

##@ Benchmarks
# Make applies no pattern rule to a phony target, so only those with a recipe are listed.
.PHONY: bench bench-unattended bench-sites bench-storms bench-keeper bench-health bench-slots bench-scale
.PHONY: bench-scale-once bench-once

PAGE ?= docs/performance.md
BENCHMARKS := failover stalls routes sites slots switchover restart salvage keeper add health idle throttled scale production reboot storms unattended

bench: .venv/ready ## measure every figure in docs/performance.md, one benchmark at a time (root; about four hours on a quiet machine)
	$(MAKE) --keep-going --jobs 1 $(BENCHMARKS:%=bench-%)

# A benchmark without a recipe of its own runs the module of the same name in bench/.
bench-%: .venv/ready
	$(BIN)/python -m bench.$* --trials $(or $(TRIALS),5) --write $(PAGE)

bench-failover: ## measure the write outage per fault, against Patroni; updates docs/performance.md (root)
bench-stalls: ## measure the outage when the primary's disk or link is sick; resumable; updates docs/performance.md (root)
bench-reboot: ## measure only the reboot of the primary's host, against a switchover and Patroni; resumable; updates docs/performance.md (root; 12 GB of memory)
bench-production: ## outages and rejoins of a large, busy cluster, against Patroni; resumable; updates docs/performance.md (root; 12 GB of memory)
bench-add: ## time `failoverd add` against a plain pg_basebackup; updates docs/performance.md (root)
bench-restart: ## compare the write outage of `failoverd restart` with a switchover's; updates docs/performance.md (root)
bench-idle: ## measure the CPU cost of monitoring a healthy cluster, compared with Patroni; updates docs/performance.md (root)
bench-throttled: ## commits of a primary with a fraction of a core, unwatched and against Patroni; updates docs/performance.md (root)
bench-routes: ## outages through HAProxy, PgBouncer and a virtual IP; updates docs/performance.md (root)
bench-salvage: ## measure WAL salvage time by standby lag; updates docs/performance.md (root)
bench-switchover: ## measure the write outage of a switchover; updates docs/performance.md (root)

bench-unattended: .venv/ready ## measure the 13 unattended scenarios and a reboot, against Patroni; updates docs/performance.md (root; LABS=3)
	$(BIN)/python -m bench.unattended --trials $(or $(TRIALS),5) --labs $(or $(LABS),3) --write $(PAGE)
	$(MAKE) bench-reboot

bench-sites: .venv/ready ## measure what a remote standby adds to a local failover; updates docs/performance.md (root)
	$(BIN)/python -m bench.sites --trials $(or $(TRIALS),7) --write $(PAGE)

bench-storms: .venv/ready ## seconds without a write under overlapping faults, against Patroni; resumable; updates docs/performance.md (root; LABS=3)
	$(BIN)/python -m bench.storms --seeds 80 --first 1001 --labs $(or $(LABS),3) \
	  --write $(PAGE) $(if $(DIRECTORY),--directory $(DIRECTORY))

bench-keeper: .venv/ready ## compare the keeper with a synchronous standby, pg_receivewal and ssh; updates docs/performance.md (root)
	$(BIN)/python -m bench.keeper --failovers $(or $(TRIALS),5) --write $(PAGE)

bench-health: .venv/ready ## response time and CPU cost of health checks, beside Patroni's; updates docs/performance.md (root)
	$(BIN)/python -m bench.health_checks --checks $(or $(CHECKS),15) --write $(PAGE)

bench-slots: .venv/ready ## measure what keeping a logical slot adds to the outage of a crash; updates docs/performance.md (root; MAJORS="16 18")
	$(BIN)/python -m bench.slots --trials $(or $(TRIALS),5) $(if $(MAJORS),--majors $(MAJORS)) --write $(PAGE)

bench-scale: .venv/ready ## measure the cost of many clusters in one daemon; updates docs/performance.md (LOADS=100@1s/10s,200@1s/10s)
	$(BIN)/python -m bench.scale $(if $(LOADS),--loads $(LOADS)) --trials $(or $(TRIALS),5) --write $(PAGE)

bench-scale-once: .venv/ready ## smoke test of bench-scale with one and ten clusters; writes nothing
	$(BIN)/python -m bench.scale --loads 1@1s,10@1s --trials 1 --settle 5 --pairs 1

bench-once: .venv/ready ## smoke test of the failover benchmark with one trial; writes nothing (root)
	$(BIN)/python -m bench.failover --trials 1 --faults crash --without-patroni

##@ Packages and dependencies
.PHONY: package package-test audit lock

package: .venv/ready ## build the wheel, source archive, Debian package and RPM into dist/
	packaging/build

package-test: .venv/ready ## install the packages on a clean Debian 12 with systemd, and fail over (root)
	$(BIN)/pytest -m 'lab and campaign' tests/lab/install/test_package.py tests/lab/install/test_first_cluster.py \
	  tests/lab/install/test_keeper_upgrade.py tests/lab/install/test_upgrade.py
	$(BIN)/pytest -m campaign tests/package

audit: .venv/ready ## check the daemon's dependencies for yanked releases and known vulnerabilities, and the packages' Python and OpenSSL for newer builds (needs network)
	@! $(BIN)/pip install --dry-run --ignore-installed --no-deps --require-hashes \
	  -r requirements-daemon.lock 2>&1 | grep -i yanked
	@$(PYTHON) -m venv .cache/audit
	.cache/audit/bin/pip install --quiet --disable-pip-version-check pip-audit
	.cache/audit/bin/pip-audit --strict --require-hashes --disable-pip -r requirements-daemon.lock
	$(BIN)/python packaging/lock_conda.py --check

lock: .venv/ready ## update the lock files to the newest releases
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.15 --generate-hashes --no-emit-index-url --no-header \
	  --all-extras --group dev -o requirements.lock pyproject.toml requirements-build.txt
	$(BIN)/python packaging/lock_conda.py
	$(BIN)/uv pip compile --quiet --universal --python-version 3.15 --generate-hashes --no-emit-index-url --no-header \
	  --no-annotate --constraint requirements.lock --extra dns -o requirements-daemon.lock pyproject.toml
	printf 'ansible-core\nansible-lint\n' | $(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.15 \
	  --generate-hashes --no-emit-index-url --no-header --no-annotate -o requirements-ansible.lock -
