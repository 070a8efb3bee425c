"""Names and codes that people, programs and other versions go by are those of the first release."""

from __future__ import annotations

import json
import os
import re
from dataclasses import replace
from pathlib import Path

import click
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from failoverd.api.commands import control_application
from failoverd.api.events import EventStream
from failoverd.cli.main import FORMER_NAMES, cli
from failoverd.config.load import schema
from failoverd.core.facts.cluster import Epoch, TargetName
from failoverd.core.leadership import LeadershipStatus
from failoverd.core.policy import TargetPolicy
from failoverd.core.readiness.checks import run_checks
from failoverd.core.reporting.journal_entry import EntryKind, incident_of_step
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.events import OperatorFailover, Trigger
from failoverd.daemon.dry_run import dry_run_document
from failoverd.daemon.leadership import leadership_document
from failoverd.daemon.notifications import notice
from failoverd.effects.fence import variables
from failoverd.host_program.program import NEWER_ARGUMENTS, names, source, verbs
from failoverd.journal.schema import older_file
from failoverd.observability import log
from failoverd.observability.incidents import Incidents
from failoverd.observability.log import fields_of, message_id
from failoverd.observability.metrics import exposition
from failoverd.observability.status_document import readiness_document, status_document
from tests.compatibility.stored_shape import stored_example
from tests.support.dry_run import nodes
from tests.support.fake_targets import led, world
from tests.support.journal_records import all_records
from tests.support.log_capture import tell, written
from tests.support.metrics import told as metrics_after
from tests.support.notifications import SAID, hook, next_of, telling
from tests.support.readiness import healthy
from tests.support.redirect_command import own
from tests.support.scripted_failover import PG2, POLICY, failover
from tests.support.status_source import Source
from tests.support.waiting import until


def paths(document, where=""):
    """Every key within a document, with the keys above it."""
    if isinstance(document, dict):
        for key, value in document.items():
            yield f"{where}{key}"
            yield from paths(value, f"{where}{key}.")
    elif isinstance(document, list | tuple):
        for one in document:
            yield from paths(one, where)


def all_paths(*documents):
    return sorted({path for one in documents for path in paths(one)})


def test_metrics(still_there):
    """After a failover; without buckets, and without what depends on the machine."""
    policy = replace(POLICY, targets={TargetName("haproxy"): TargetPolicy()})
    metrics = metrics_after(replace(failover(), policy=policy))
    metrics.notifying("webhook")
    text = b"".join(exposition(metrics)).decode()
    found = {}
    for family in text_string_to_metric_families(text):
        if family.name.startswith("failoverd_") and family.name != "failoverd_build_info":
            found[family.name] = told = {"type": family.type, "labels": {}, "values": {}}
            for sample in family.samples:
                if not sample.name.endswith("_bucket"):
                    for name, value in sample.labels.items():
                        told["labels"].setdefault(name, set()).add(value)
                    if sample.value:
                        labels = ",".join(f"{k}={v}" for k, v in sorted(sample.labels.items()))
                        told["values"][f"{sample.name}{{{labels}}}"] = round(sample.value, 6)
            told["labels"] = {name: sorted(values) for name, values in told["labels"].items()}
    still_there("metrics", found)
    page = (Path(__file__).parents[2] / "docs" / "metrics.md").read_text()
    described = re.findall(r"^\| `(\w+)` \| (\w+) \| ([^|]*) \|", page, re.MULTILINE)
    still_there("metrics page", {name: [kind, labels] for name, kind, labels in described})


def test_status_document(still_there, journal):
    """Of every step in the old journal, and of one with all that may be there."""
    with older_file(journal.older_files()[0]) as history:
        decided = [one for one in all_records(history, "demo") if one.basis is not None]
    last = decided[-1]
    whole = replace(
        last.machine,
        scheduled=stored_example("Scheduled"),
        dead_man=stored_example("Arming"),
        targets={TargetName("way"): stored_example("TargetJob")},
        targets_seen={TargetName("way"): stored_example("TargetReport")},
    )
    still_there(
        "status",
        all_paths(
            *(
                status_document("demo", machine, one.basis.now, one.basis.policy)
                for one, machine in (*((one, one.machine) for one in decided), (last, whole))
            )
        ),
    )


def test_other_documents(still_there, journal):
    incidents = Incidents(journal)
    listed = incidents.listed("demo")
    numbers = [one["id"] for one in listed]
    story, survey = failover(), healthy()
    live = EventStream(story.now.wall)
    notices = []
    for before, event, after, entry, now in story.steps:
        if entry is not None:
            number, at = incident_of_step(before, event, after), now.wall
            if entry.is_news:
                live.stepped("main", entry, number, at)
            notices.append(notice("main", before, after, entry, number, at, story.policy))
    order = OperatorFailover(Trigger.COMMAND, "somebody")
    machine = story.steps[2][2]
    documents = {
        "incidents": listed,
        "incident": [incidents.document("demo", one) for one in numbers],
        "explanation": [incidents.explained("demo", one) for one in numbers],
        "event": [one.told for one in live.recent()],
        "notice": [one for one in notices if one is not None],
        "leadership": leadership_document(LeadershipStatus("etcd", leads=True)),
        "readiness": readiness_document(run_checks(survey), survey.objectives, 1.0),
        "rehearsal": dry_run_document(machine, story.steps[2][4], POLICY, nodes(), order),
    }
    still_there("documents", {name: all_paths(one) for name, one in documents.items()})


def codes(value):
    """Figures and codes of a document, by key and by position: whatever is no sentence."""
    if isinstance(value, dict):
        return {key: found for key, one in value.items() if (found := codes(one))}
    if isinstance(value, list | tuple):
        return codes({str(number): one for number, one in enumerate(value)})
    return None if isinstance(value, str) and " " in value else value


def test_an_old_incident_is_reported_as_it_was(still_there, journal):
    incidents = Incidents(journal)
    reports, decisions = {}, {}
    for number in ("1", "2", "s62"):
        which = int(number) if number.isdecimal() else number
        reports[number] = codes(incidents.document("demo", which))
        explained = incidents.explained("demo", which)
        for one in explained["decisions"]:
            del one["differs"], one["ruled_out"]  # sentences and rows may have changed since
        decisions[number] = codes(explained["decisions"])
    still_there("reports", reports)
    still_there("decisions", decisions)


def test_http_routes(still_there):
    routes = control_application(Source()).router.routes()
    still_there("routes", sorted({f"{one.method} {one.resource.canonical}" for one in routes}))


def test_configuration(still_there):
    """Without its words: a configuration of the first release is taken as it was."""

    def bare(part):
        if isinstance(part, list):
            return [bare(one) for one in part]
        if not isinstance(part, dict):
            return part
        told = {"description", "title"}
        return {k: bare(v) for k, v in part.items() if k not in told or isinstance(v, dict)}

    still_there("configuration", bare(schema()))


def test_commands(still_there):
    """What may be typed."""

    def typed(command):
        params = [one.to_info_dict() for one in command.params]
        return {
            " ".join([*one["opts"], *one["secondary_opts"]]): {
                "kind": one["param_type_name"],
                "required": one["required"],
                "flag": one.get("is_flag", False),
                "type": one["type"]["name"],
                "choices": list(one["type"].get("choices", ())),
            }
            for one in params
        }

    context = click.Context(cli)
    names = [*cli.commands, *FORMER_NAMES]
    still_there(
        "commands", {"": typed(cli), **{n: typed(cli.get_command(context, n)) for n in names}}
    )


def test_exit_statuses(still_there, tmp_path):
    wrong = tmp_path / "config.yaml"
    wrong.write_text("clusters: 1\n")
    nobody = str(tmp_path / "nobody.sock")
    typed = {
        "done": ["--help"],
        "refused": ["--socket", nobody, "fenced", "pg1", "--reason", "because"],
        "usage": ["no-such-command"],
        "unreachable": ["--socket", nobody, "status"],
        "configuration": ["-c", str(wrong), "check"],
    }
    found = {name: CliRunner().invoke(cli, words).exit_code for name, words in typed.items()}
    still_there("exit statuses", found)


def test_log(still_there):
    reader, writer = os.pipe()
    log.start_logging("debug", "json", writer)
    tell(failover())
    lines = [json.loads(line) for line in written(reader, writer)]
    os.close(reader)
    os.close(writer)
    still_there("log fields", all_paths(*lines))
    still_there("journald fields", all_paths(*map(fields_of, lines)))
    still_there("message ids", {kind.value: message_id(kind) for kind in EntryKind})


async def test_programs_of_operators(still_there, tmp_path):
    """What is in the environment of each, and what a redirection reads."""

    def variables_in(file):
        found = (line.partition("=")[0] for line in (tmp_path / file).read_text().splitlines())
        return sorted(name for name in found if name.startswith("FAILOVERD_"))

    there = world(None)
    there.nodes[PG2].arguments["data_dir"] = "/data"
    fence = variables(Fence(PG2, StopMode.FAST, Epoch(3)), there, there.nodes[PG2])
    await led(own(tmp_path, f"env >{tmp_path}/led; cat >{tmp_path}/read"))
    program = tmp_path / "tell"
    program.write_text(f"#!/bin/sh\nenv >{tmp_path}/new; mv {tmp_path}/new {tmp_path}/notified\n")
    program.chmod(0o755)
    async with telling([{"command": {"argv": [str(program)]}}], tmp_path) as running:
        running.note(SAID)
        await until((tmp_path / "notified").exists, "it has run")
    found = {
        "fence": sorted(fence),
        "redirect": variables_in("led"),
        "redirect reads": all_paths(json.loads((tmp_path / "read").read_text())),
        "notify": variables_in("notified"),
    }
    still_there("programs", found)


async def test_webhook(still_there, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("hunter2\n")
    async with hook([]) as (url, got):
        section = {"webhook": {"url": url, "secret": {"file": str(secret)}}}
        async with telling([section], tmp_path) as running:
            running.note(SAID)
            _, headers, body = await next_of(got)
    own_headers = {name for name in headers if name.startswith("X-")}
    still_there("webhook", {"headers": sorted(own_headers), "body": all_paths(json.loads(body))})


def keys_said(text):
    """By `say KEY VALUE KEY VALUE ...`, or printed as KEY=."""
    yield from re.findall(r"(?:\bsay |printf ')([a-z_]+)\b", text)
    for pairs in re.findall(r'\bsay((?:[\s\\]+[a-z_]+ "[^"]*")+)', text):
        yield from re.findall(r'([a-z_]+) "[^"]*"', pairs)


def test_host_program(still_there):
    """It may be installed on hosts, as a file of another version."""
    text = source()
    found = {
        "verbs": sorted(verbs()),
        "arguments": sorted(names()),
        "answer": sorted(set(keys_said(text))),
        "files": sorted(set(re.findall(r"\bfailoverd\.(?:guard|received)\b", text))),
        "exit statuses": dict(re.findall(r"^EXIT_([A-Z_]+)=(\d+)$", text, re.MULTILINE)),
    }
    still_there("host program", found)


def test_an_argument_that_the_first_release_did_not_know_is_kept_from_its_program():
    """Installed on hosts, it refuses the whole call for the sake of one."""
    outputs = json.loads(Path(__file__).with_name("outputs.json").read_text())
    first = outputs["host program"]["arguments"]
    of_a_verb_of_its_own = {"segments"}
    assert names() - set(first) - of_a_verb_of_its_own == NEWER_ARGUMENTS
