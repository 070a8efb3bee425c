"""Every externally visible name and code of the previous release still exists."""

import json
import os
import re
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from failoverd.api.commands import control_application
from failoverd.api.events import EventStream
from failoverd.cli.main import cli
from failoverd.config.load import schema
from failoverd.core.facts.values import Epoch, TargetName
from failoverd.core.leadership import LeadershipStatus
from failoverd.core.policy import TargetPolicy
from failoverd.core.readiness.checks import run_checks
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.events import OperatorFailover, Trigger
from failoverd.core.state.recovery import RestartPhase, ServerRestart
from failoverd.daemon.dry_run import dry_run_document
from failoverd.daemon.leadership.interface import leadership_document
from failoverd.daemon.notifications.notices import notice
from failoverd.effects.fence import variables
from failoverd.host_program.program import NEWER_ARGUMENTS, names, source, verbs
from failoverd.journal.database_file import older_file
from failoverd.observability import log
from failoverd.observability.history import Incidents
from failoverd.observability.log import fields_of, message_id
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
    """Yield the dotted path of every key in a document."""
    if isinstance(document, dict):
        for key, value in document.items():
            yield f"{where}{key}"
            yield from paths(value, f"{where}{key}.")
    elif isinstance(document, list | tuple):
        for item in document:
            yield from paths(item, where)


def all_paths(*documents):
    return sorted({path for item in documents for path in paths(item)})


def test_metrics_are_compatible(still_there):
    """Compare after a failover, without buckets and values that depend on the machine."""
    policy = replace(POLICY, targets={TargetName("haproxy"): TargetPolicy()})
    metrics = metrics_after(replace(failover(), policy=policy))
    metrics.notifying("webhook")
    text = metrics.text()
    current = {}
    for family in text_string_to_metric_families(text):
        if family.name.startswith("failoverd_") and family.name != "failoverd_build_info":
            current[family.name] = series = {"type": family.type, "labels": {}, "values": {}}
            for sample in family.samples:
                if not sample.name.endswith("_bucket"):
                    for name, value in sample.labels.items():
                        series["labels"].setdefault(name, set()).add(value)
                    if sample.value:
                        labels = ",".join(f"{k}={v}" for k, v in sorted(sample.labels.items()))
                        series["values"][f"{sample.name}{{{labels}}}"] = round(sample.value, 6)
            series["labels"] = {name: sorted(values) for name, values in series["labels"].items()}
    still_there("metrics", current)
    page = (Path(__file__).parents[2] / "docs" / "metrics.md").read_text()
    described = re.findall(r"^\| `(\w+)` \| (\w+) \| ([^|]*) \|", page, re.MULTILINE)
    still_there("metrics page", {name: [kind, labels] for name, kind, labels in described})


@pytest.mark.long
def test_status_document_is_compatible(still_there, journal):
    """Compare at every step of the old journal, and with every optional part present."""
    with older_file(journal.older_files()[0]) as history:
        decided = [item for item in all_records(history, "demo") if item.basis is not None]
    last = decided[-1]
    whole = replace(
        last.machine,
        scheduled=stored_example("Scheduled"),
        dead_man=stored_example("Arming"),
        restarts={"pg1": ServerRestart(RestartPhase.GAVE_UP, True, "")},
        targets={TargetName("way"): stored_example("TargetJob")},
        targets_seen={TargetName("way"): stored_example("TargetReport")},
    )
    still_there(
        "status",
        all_paths(
            *(
                status_document("demo", machine, item.basis.now, item.basis.policy)
                for item, machine in (*((item, item.machine) for item in decided), (last, whole))
            )
        ),
    )


@pytest.mark.long
def test_other_documents_are_compatible(still_there, journal):
    incidents = Incidents(journal)
    listed = incidents.listed("demo")
    numbers = [item["id"] for item in listed]
    story, survey = failover(), healthy()
    live = EventStream(story.now.wall)
    notices = []
    for before, event, after, entry, now in story.steps:
        if entry is not None:
            report = report_step(before, event, after, story.policy)
            if entry.is_news:
                live.stepped("main", entry, report.incident, now.wall)
            notices.append(notice("main", after, report, now.wall))
    order = OperatorFailover(Trigger.COMMAND, "somebody")
    machine = story.steps[2][2]
    documents = {
        "incidents": listed,
        "incident": [incidents.document("demo", item) for item in numbers],
        "explanation": [incidents.explained("demo", item) for item in numbers],
        "event": [item.document for item in live.recent()],
        "notice": [item for item in notices if item is not None],
        "leadership": leadership_document(LeadershipStatus("etcd", leads=True)),
        "readiness": readiness_document(run_checks(survey), survey.objectives, 1.0),
        "rehearsal": dry_run_document(machine, story.steps[2][4], POLICY, nodes(), order),
    }
    still_there("documents", {name: all_paths(item) for name, item in documents.items()})


def codes(value):
    """Return the numbers and codes in a document by key and position, without its sentences."""
    if isinstance(value, dict):
        return {key: current for key, item in value.items() if (current := codes(item))}
    if isinstance(value, list | tuple):
        return codes({str(number): item for number, item in enumerate(value)})
    return None if isinstance(value, str) and " " in value else value


def test_old_incident_is_reported_with_the_same_codes(still_there, journal):
    incidents = Incidents(journal)
    reports, decisions = {}, {}
    for number in ("1", "2", "s62"):
        which = int(number) if number.isdecimal() else number
        reports[number] = codes(incidents.document("demo", which))
        explained = incidents.explained("demo", which)
        for item in explained["decisions"]:
            # Sentences and diagnosis rules may have changed.
            del item["differs"], item["ruled_out"]
        decisions[number] = codes(explained["decisions"])
    still_there("reports", reports)
    still_there("decisions", decisions)


def test_http_routes_are_compatible(still_there):
    routes = control_application(Source()).router.routes()
    still_there("routes", sorted({f"{item.method} {item.resource.canonical}" for item in routes}))


def test_configuration_schema_is_compatible(still_there):
    """Descriptions and titles are ignored."""

    def bare(part):
        if isinstance(part, list):
            return [bare(item) for item in part]
        if not isinstance(part, dict):
            return part
        prose = {"description", "title"}
        return {k: bare(v) for k, v in part.items() if k not in prose or isinstance(v, dict)}

    current = bare(schema())
    # An existing cluster keeps its replication: tests/unit/daemon/test_cluster_setup.py.
    current["$defs"]["Cluster"]["properties"]["synchronous"]["default"] = "unmanaged"
    # The changelog lists these changed defaults, each with the line that restores the earlier one.
    current["$defs"]["Cluster"]["properties"]["logical_slots"]["default"] = "report"
    for section, key, earlier in (
        ("detection", "fresh_interval", "1s"),
        ("failover", "on_split_brain", "alert"),
        ("failover", "cooldown_mode", "strict"),
        ("failover", "max_commit_stall", None),
        ("failover", "restart_without_standbys", False),
        ("rebuild", "automatic", False),
        ("fencing", "ladder", ["stop"]),
        ("replication", "user", ""),
        ("replication", "sslmode", "prefer"),
        ("sql", "sslmode", "prefer"),
        ("replication", "password_file", None),
    ):
        current["$defs"][section.title()]["properties"][key]["default"] = earlier
        current["$defs"]["Cluster"]["properties"][section]["default"][key] = earlier
    current["$defs"]["Failover"]["properties"]["restart_without_standbys"]["type"] = "boolean"
    still_there("configuration", current)


def test_commands_and_options_are_compatible(still_there):

    def typed(command):
        params = [item.to_info_dict() for item in command.params]
        return {
            " ".join([*item["opts"], *item["secondary_opts"]]): {
                "kind": item["param_type_name"],
                "required": item["required"],
                "flag": item.get("is_flag", False),
                "type": item["type"]["name"],
                "choices": list(item["type"].get("choices", ())),
            }
            for item in params
        }

    commands = {name: typed(command) for name, command in cli.commands.items()}
    still_there("commands", {"": typed(cli), **commands})


def test_exit_statuses_are_compatible(still_there, tmp_path):
    wrong = tmp_path / "config.yaml"
    wrong.write_text("clusters: 1\n")
    nobody = str(tmp_path / "nobody.sock")
    typed = {
        "done": ["--help"],
        "refused": ["--socket", nobody, "confirm-fenced", "pg1", "--reason", "because"],
        "usage": ["no-such-command"],
        "unreachable": ["--socket", nobody, "status"],
        "configuration": ["-c", str(wrong), "check"],
    }
    current = {name: CliRunner().invoke(cli, words).exit_code for name, words in typed.items()}
    still_there("exit statuses", current)


def test_log_fields_are_compatible(still_there):
    reader, writer = os.pipe()
    log.start_logging("debug", "json", writer)
    tell(failover())
    lines = [json.loads(line) for line in written(reader, writer)]
    os.close(reader)
    os.close(writer)
    still_there("log fields", all_paths(*lines))
    still_there("journald fields", all_paths(*map(fields_of, lines)))
    still_there("message ids", {kind.value: message_id(kind) for kind in EntryKind})


async def test_input_of_operators_programs_is_compatible(still_there, tmp_path):
    """Compare each program's environment variables, and the stdin of a redirect command."""

    def variables_in(file):
        current = (line.partition("=")[0] for line in (tmp_path / file).read_text().splitlines())
        return sorted(name for name in current if name.startswith("FAILOVERD_"))

    context = world(None)
    context.nodes[PG2].arguments["data_dir"] = "/data"
    fence = variables(Fence(PG2, StopMode.FAST, Epoch(3)), context, context.nodes[PG2])
    await led(own(tmp_path, f"env >{tmp_path}/led; cat >{tmp_path}/read"))
    program = tmp_path / "tell"
    program.write_text(f"#!/bin/sh\nenv >{tmp_path}/new; mv {tmp_path}/new {tmp_path}/notified\n")
    program.chmod(0o755)
    async with telling([{"command": {"argv": [str(program)]}}], tmp_path) as running:
        running.note(SAID)
        await until((tmp_path / "notified").exists, "it has run")
    current = {
        "fence": sorted(fence),
        "redirect": variables_in("led"),
        "redirect reads": all_paths(json.loads((tmp_path / "read").read_text())),
        "notify": variables_in("notified"),
    }
    still_there("programs", current)


async def test_webhook_request_is_compatible(still_there, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("hunter2\n")
    async with hook([]) as (url, got):
        section = {"webhook": {"url": url, "secret": {"file": str(secret)}}}
        async with telling([section], tmp_path) as running:
            running.note(SAID)
            _, headers, body = await next_of(got)
    own_headers = {name for name in headers if name.startswith("X-")}
    still_there("webhook", {"headers": sorted(own_headers), "body": all_paths(json.loads(body))})


def reply_keys(text):
    """Yield the keys that the script prints with `say KEY VALUE ...` or as `KEY=`."""
    yield from re.findall(r"(?:\bsay |\bsay_oldest_segment |printf ')([a-z_]+)\b", text)
    for pairs in re.findall(r'\bsay((?:[\s\\]+[a-z_]+ "[^"]*")+)', text):
        yield from re.findall(r'([a-z_]+) "[^"]*"', pairs)


def test_host_program_protocol_is_compatible(still_there):
    """Hosts may have the program of another version installed."""
    text = source()
    current = {
        "verbs": sorted(verbs()),
        "arguments": sorted(names()),
        "answer": sorted(set(reply_keys(text))),
        "files": sorted(set(re.findall(r"\bfailoverd\.(?:guard|received)\b", text))),
        "exit statuses": dict(re.findall(r"^EXIT_([A-Z_]+)=(\d+)$", text, re.MULTILINE)),
    }
    still_there("host program", current)


def test_arguments_added_since_the_previous_release_are_listed_as_newer():
    """An installed program rejects an unknown argument, unless it comes after the known ones."""
    outputs = json.loads(Path(__file__).with_name("outputs.json").read_text())
    assert names() - set(outputs["host program"]["arguments"]) <= NEWER_ARGUMENTS
