"""What `make qualify` runs: the tests that CI does not select, and the campaigns.

An estimate only orders and sizes the work until the record has a measured duration.
"""

import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path

from tests.qualify.collection import PYTEST, collect, files_collected_only_by_name
from tests.qualify.process import SCRATCH
from tests.qualify.units import Job, Suite, Unit

CI_MARKERS = ("not lab and not systemd and not campaign", "(lab or systemd) and not campaign")
"""The selections of `make ci`."""
VARIANTS = {"EVERY_STEP_KEEPER": "tests/lab/daemon/test_killed_at_every_step.py"}
"""The file that runs a second time with each of these environment variables set."""
TUNING_VARIABLES = frozenset({
    "ANSIBLE_BIN", "EVERY_STEP_FROM", "EVERY_STEP_KEPT", "EVERY_STEP_POINTS", "EVERY_STEP_SECONDS",
    "EVERY_STEP_STRIDE", "EVERY_STEP_TIMES", "FAILOVERD_PICTURES", "FIRST_DIFFERENCE", "HARM_SEED",
    "LAB_SCALE", "REBOOT_RUNS", "RUNS", "STEADY_LOAD_S",
})  # fmt: skip
"""These change how much a test does. They are unset, so that a pass always means the same."""
PREPARATIONS = {
    "page_in_a_browser.py": "tests/lab/install-browser",
    "test_ansible.py": "make .cache/ansible/ready",
}
NEED_IDLE_MACHINE = (
    "test_every_node_returns.py::test_old_primary_is_quick_after_a_power_loss_unless_it_has_commits_to_inspect",
    "test_idle_footprint.py",
    "test_idle_probe.py",
    "test_pgbouncer_clients.py",
    "test_reboot.py::test_documented_command_reboots_all_hosts_without_a_client_error",
    "test_shutdown_handover.py::test_every_route_follows_and_pgbouncers_clients_only_wait",
    "test_shutdown_handover.py::test_reboot_of_the_primary_costs_about_as_much_as_a_switchover",
    "test_shutdown_harm.py::test_shutdown_is_delayed_by_at_most_five_seconds_without_the_daemon",
    "test_shutdown_sequences.py::test_every_host_is_rebooted_in_turn_without_a_command",
    "test_steady_load.py",
    "test_year.py",
)
"""Files and single tests that depend on deadlines which a saturated machine misses."""
TEST_ESTIMATES_S = {
    "test_year.py": 1200,
    "at_every_step": 600,
    "test_interrupted_add_and_remove.py": 600,
    "test_major_upgrade.py": 240,
    "test_harm.py": 20,
    "tests/lab/detection/": 30,
    "tests/lab/": 60,
    "tests/explore/": 100,
    "tests/package/": 120,
    "sim/test_verdict": 320,
    "tests/sim/": 3,
    "": 10,
}
"""The first key that occurs in a test's path applies."""
SCENARIO_PARTS = 8
OTHER_PAGES = {
    "test_alert_deliveries.py": ("docs/recovery.md",),
    "test_newcomer.py": ("README.md",),
}
"""The pages that a file reads through a helper, and whose markers do not name that file."""
PAGE_NAME = re.compile(r"""["'/]([\w-]+\.md)["']""")


def environment() -> dict[str, str]:
    unset = {*TUNING_VARIABLES, *VARIANTS, "PYTEST_ADDOPTS", "MAKEFLAGS"}
    kept = {name: value for name, value in os.environ.items() if name not in unset}
    return kept | {"PYTHONUNBUFFERED": "1"}


def own_files(file: Path, pages: Mapping[Path, str]) -> tuple[str, ...]:
    """Return a file of tests and the pages that it reads, given the text of every page."""
    # A folder that is skipped as a whole stands for its tests.
    names = PAGE_NAME.findall(file.read_text()) if file.is_file() else []
    marker = f"<!-- run by {file} -->"
    read = {str(page) for page, text in pages.items() if page.name in names or marker in text}
    return str(file), *sorted({*read, *OTHER_PAGES.get(file.name, ())})


def units_of_tests(tests: Mapping[str, str], variable: str = "") -> Iterator[Unit]:
    pages = {page: page.read_text() for page in (*Path().glob("*.md"), *Path().glob("docs/*.md"))}
    files_of = cache(partial(own_files, pages=pages))
    for node_id, xdist_group in tests.items():
        file = Path(node_id.partition("::")[0])
        command = (*PYTEST, str(file))
        if preparation := PREPARATIONS.get(file.name):
            command = ("sh", "-c", f'{preparation} && exec "$@"', "sh", *command)
        job = Job(
            group="/".join(file.parent.parts[: 3 if "lab" in file.parts else 2]),
            command=command,
            environment=((variable, "1"),) if variable else (),
            needs_idle_machine=any(f"/{name}" in node_id for name in NEED_IDLE_MACHINE),
            xdist_group=xdist_group,
            files=files_of(file),
        )
        estimate_s = next(value for key, value in TEST_ESTIMATES_S.items() if key in str(file))
        yield Unit(f"{node_id} {variable}=1" if variable else node_id, job, estimate_s, node_id)


def omitted_tests(variants: Mapping[str, str]) -> Iterator[Unit]:
    in_ci = " or ".join(f"({markers})" for markers in CI_MARKERS)
    yield from units_of_tests(collect(["-m", f"not ({in_ci})", "tests"], environment()))
    if files := files_collected_only_by_name(Path("tests")):
        yield from units_of_tests(collect(files, environment()))
    for variable, file in variants.items():
        yield from units_of_tests(collect([file], environment() | {variable: "1"}), variable)


def campaign(
    name: str, command: str, success_pattern: str, estimate_s: float, *, idle: bool = False
) -> Unit:
    """Return a unit of a campaign. The first word of its name is the Makefile's target."""
    words = tuple(sys.executable if word == "python" else word for word in command.split())
    group, files = name.split(maxsplit=1)[0], (program_of(command),)
    job = Job(group, words, (), success_pattern, needs_idle_machine=idle, files=files)
    return Unit(name, job, estimate_s)


def program_of(command: str) -> str:
    """Return the file that a campaign's command runs."""
    match command.split():
        case ["python", "-m", module, *_]:
            return f"{module.replace('.', '/')}.py"
        case ["make", *_]:
            return "Makefile"
        case words:
            return words[0]


def simulations() -> Iterator[Unit]:
    """Yield all of `make sim`, which CI cuts short, and as many seeds again."""
    for part in range(1, SCENARIO_PARTS + 1):
        command = "python -m tests.sim.campaign --scenarios --seeds 0 --workers 1"
        command += f" --part {part} {SCENARIO_PARTS}"
        yield campaign(f"sim part {part}", command, r"^[1-9]\d* runs, ", 200)
    for first in range(1, 1001, 100):
        command = f"python -m tests.sim.campaign --first {first} --seeds 200 --workers 1"
        yield campaign(f"sim-long from {first}", command, r"^[1-9]\d* runs, ", 150)
    command = "python -m tests.explore.pair --faults 1 --standbys 1 --passes 0"
    yield campaign("explore two daemons", command, r": [1-9]\d* states, ", 300)


def mutations() -> Iterator[Unit]:
    """Yield the defects that the simulator misses. tests/sim/test_mutations.py has the others."""
    from tests.sim.mutations.mutate import known  # noqa: PLC0415 - slow to import

    for name, score in known().items():
        if not score.seed and (score.world or score.unit):
            finder = "--explore" if score.world else "--unit"
            command = f"python -m tests.sim.mutations.mutate --verify {finder} --only {name}"
            yield campaign(f"mutations {name}", command, "^1 of 1 defects are detected", 20)


def storms() -> Iterator[Unit]:
    kinds = (
        ("harsh-storms", "--harsh", range(1, 9)),
        ("keeper-storms", "--waits", range(1, 7)),
        ("bench-storms-mix", "--mix --without-patroni", range(101, 105)),
        ("bench-storms-mix keeper", "--keeper", range(1, 3)),
        ("bench-storms-mix sites", "--sites", range(1, 3)),
    )
    for name, options, seeds in kinds:
        for seed in seeds:
            command = f"python -m bench.storms {options} --first {seed} --seeds 1 --labs 1"
            command += f" --directory {SCRATCH}"
            yield campaign(f"{name} seed {seed}", command, rf"\bseed +{seed}\b", 200)


def ways_out() -> Iterator[Unit]:
    for seed in range(1, 16):
        command = f"python -m tests.lab.ways_out.campaign --first {seed} --seeds 1 --labs 1"
        command += f" --directory {SCRATCH}"
        yield campaign(f"ways-out seed {seed}", command, rf"^seed +{seed} ", 120)


def installations() -> Iterator[Unit]:
    """Yield the installations that cover the most pairs of variants."""
    from tests.lab.harness.clusters.installations import covering_seeds  # noqa: PLC0415 - slow

    for seed in covering_seeds()[:12]:
        command = f"python -m tests.lab.harness.clusters.installations --first {seed} --seeds 1"
        command += " --seconds 900"  # It spends the rest on minimizing a failure.
        yield campaign(f"installations seed {seed}", command, "^1 installations hold", 120)


def long_runs() -> Iterator[Unit]:
    command = "python -m tests.lab.unattended.long_run --faults 20 --seed 1"
    yield campaign("long-run seed 1", command, "20 of 20 faults survived", 900)
    command = "python -m bench.soak --seed 1 --minutes"
    yield campaign("soak-once", f"{command} 0", "^nothing has grown", 180)
    yield campaign("soak seed 1", f"{command} 10", "^nothing has grown", 660, idle=True)


def other_versions() -> Iterator[Unit]:
    passed = r"\b[1-9]\d* passed"
    yield campaign("versions etcd", "tests/lab/other-etcd", passed, 400)
    yield campaign("versions PgBouncer", "tests/lab/other-pgbouncer", r"= \d+ passed in ", 60)
    yield campaign("test-newest", "make test-newest", passed, 300, idle=True)


CAMPAIGNS: dict[Callable[[], Iterator[Unit]], tuple[str, ...]] = {
    simulations: ("sim", "sim-long", "explore"),
    mutations: ("mutations",),
    storms: ("harsh-storms", "keeper-storms", "bench-storms-mix"),
    ways_out: ("ways-out",),
    installations: ("installations", "next-installations"),
    long_runs: ("long-run", "soak", "soak-once"),
    other_versions: ("versions", "test-newest"),
}
"""Each source of units, with the targets of the Makefile that it stands for."""


def list_units() -> list[Unit]:
    return [*omitted_tests(VARIANTS), *(unit for source in CAMPAIGNS for unit in source())]


def suite() -> Suite:
    return Suite(list_units, environment(), citing_pages=("docs/guarantees.md", "docs/design.md"))
