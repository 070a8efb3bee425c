"""Readiness probes of a real server report timeouts and samples, and rarely scan its relations."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest

from failoverd import clock
from failoverd.core.readiness.survey import DaemonHostReadiness
from failoverd.demo import postgres
from failoverd.survey.findings import ReadinessFindings, Scope
from failoverd.transport.postgres import connect
from tests.cluster.harness import servers
from tests.cluster.harness.comparison import comparison_of
from tests.cluster.harness.effect_context import effect_context
from tests.support.scripted_failover import POLICY

pytestmark = pytest.mark.long


async def collect(findings, node, basis="unchanged", rehearsed=()):
    scope = Scope(["pg1"], rehearsed, reuses_scans=True, bases={"pg1": basis})
    await findings.collect({"pg1": node}, POLICY, asyncio.sleep(0, DaemonHostReadiness()), scope)
    timeouts = findings.completions.timeouts(servers.monotonic())
    return {step.name: age_s for (_, step), age_s in timeouts.items()}


async def test_routine_round_reads_neither_relations_nor_their_files(primary):
    findings, node = ReadinessFindings(), effect_context(primary).nodes["pg1"]
    await collect(findings, node)
    size = findings.servers["pg1"].databases_bytes
    postgres.sql(primary, "create unlogged table baskets as select 1")
    await collect(findings, node)
    assert findings.servers["pg1"].databases_bytes == size
    assert findings.hosts["pg1"].inventory.objects == ()
    await collect(findings, node, "reloaded")
    assert findings.servers["pg1"].databases_bytes > size
    host = findings.hosts["pg1"]
    assert (len(host.inventory.objects), host.inspected_databases, host.database_count) == (1, 2, 2)


async def test_inventory_follows_unlogged_tables_between_two_scans(primary, monkeypatch):
    findings, node = ReadinessFindings(), effect_context(primary).nodes["pg1"]
    await collect(findings, node)
    monkeypatch.setattr("failoverd.survey.findings.LIST_REST_FACTOR", 0)

    async def names_after(statement, delay_s):
        postgres.sql(primary, statement)
        now = clock.monotonic() + delay_s
        with monkeypatch.context() as patch:
            patch.setattr("failoverd.survey.findings.clock", Mock(monotonic=lambda: now))
            await findings.update_inventory(node)
        return [table.name for table in findings.hosts["pg1"].inventory.objects]

    assert await names_after("create unlogged table baskets as select 1", 50) == []
    assert await names_after("select", 300) == ["public.baskets"]
    assert await names_after("drop table baskets", 350) == []
    monkeypatch.setattr("failoverd.survey.findings.LIST_REST_FACTOR", 1e9)
    assert await names_after("create unlogged table carts as select 1", 1000) == []


def delay_calls(node, monkeypatch, delay_s):
    """Make each call of the host take longer, as on a busy one. Return the verbs, as they run."""
    verbs, call = [], node.host.call

    async def delayed(verb, arguments, **options):
        verbs.append(verb)
        await asyncio.sleep(delay_s)
        answer = await call(verb, arguments, **options)
        return replace(answer, run=replace(answer.run, duration_s=answer.run.duration_s + delay_s))

    monkeypatch.setattr(node.host, "call", delayed)
    return verbs


@pytest.mark.parametrize("host_s", [0.2, 30], ids=["late answer", "slow answer"])
@pytest.mark.campaign
async def test_host_that_is_known_to_be_slow_is_inspected_once(primary, monkeypatch, host_s):
    findings, node = ReadinessFindings(), effect_context(primary).nodes["pg1"]
    await collect(findings, node)
    monkeypatch.setattr("failoverd.survey.findings.HOST_S", host_s)
    node.host.budget.note_lagging_server(servers.monotonic())
    verbs = delay_calls(node, monkeypatch, 0.4)
    assert await collect(findings, node) == {}
    assert verbs == ["readiness", "gate_status"]


@pytest.mark.campaign
async def test_slow_login_to_another_host_is_measured_again(primary, monkeypatch):
    findings, node = ReadinessFindings(), effect_context(primary).nodes["pg1"]
    verbs = delay_calls(node, monkeypatch, 0.4)
    await collect(findings, node)
    assert verbs.count("gate_status") == 2


@pytest.mark.campaign
async def test_trial_that_hangs_on_the_host_keeps_the_problem_that_it_found_before(primary):
    findings, node = ReadinessFindings(), effect_context(primary).nodes["pg1"]
    postgres.sql(primary, "alter system set shared_preload_libraries = absent")
    assert await collect(findings, node, rehearsed=["pg1"]) == {}
    folder = servers.programs_with_stand_in(primary, "postgres", "exec sleep 30")
    node = replace(node, arguments={**node.arguments, "bin_dir": folder})
    assert (await collect(findings, node, rehearsed=["pg1"]))["start"] > 3
    assert "absent" in findings.rehearsals["pg1"].start_problems[0]


async def test_database_that_does_not_answer_is_reported_as_a_timeout(primary):
    _, session = await connect(effect_context(primary).nodes["pg1"].address, servers.monotonic, 10)
    assert (await session.run("begin; lock pg_extension, pg_ts_dict", timeout_s=10)).ok
    client = servers.host_client(primary)
    answers = [await client.call("describe"), await client.call("readiness", mode="databases")]
    await session.close()
    assert [answer.field("timed_out") for answer in answers] == ["objects", "databases"]


async def test_comparison_of_a_sample_says_how_much_it_saw(primary):
    create = """create collation c{0} from "C"; create domain d{0} text collate c{0};"""
    postgres.sql(primary, f"begin; {''.join(map(create.format, range(210)))} commit")
    gaps = (await comparison_of(primary, primary)).not_compared
    assert "13 collations and files (on pg1 and pg2, 203 of 216 were examined)" in gaps
