"""Failovers and false alarms in the journal can be listed, read and written as reports."""

import json

from failoverd.core.reporting.step_incident import incident_of_step
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from failoverd.observability.history import Incidents
from tests.support.scripted_failover import Story, failover


async def journal_with(directory, *stories):
    """Journal the stories in order, and return the journal and its `Incidents`."""
    journal = Journal(directory)
    for story in stories:
        for before, event, after, entry, now in story.steps:
            if entry is not None:
                number = incident_of_step(before, event, after) or 0
                await journal.append(Record("main", now.wall, number, entry, after))
    return journal, Incidents(journal)


async def test_history_lists_false_alarms_and_failovers(tmp_path):
    alarm = Story().all_well().stumbles().all_well()
    journal, incidents = await journal_with(tmp_path, alarm, failover())
    outcomes = {incident["id"]: incident["outcome"] for incident in incidents.listed("main")}
    journal.close()
    assert sorted(outcomes.values()) == ["false_alarm", "succeeded"]
    assert outcomes[1] == "succeeded"


async def test_every_listed_incident_can_be_read_by_its_id(tmp_path):
    alarm = Story().all_well().stumbles().all_well()
    journal, incidents = await journal_with(tmp_path, alarm, failover())
    for incident in incidents.listed("main"):
        document = json.loads(json.dumps(incidents.document("main", incident["id"])))
        assert document["outcome"] == incident["outcome"]
        assert (
            str(incident["id"])
            in incidents.text("main", incident["id"], "markdown").splitlines()[0]
        )
        assert incidents.text("main", incident["id"], "svg").startswith("<svg")
    assert incidents.document("main", "s999") is None
    assert incidents.document("main", 999) is None
    journal.close()


async def test_finished_false_alarm_is_written_in_all_formats(tmp_path):
    journal, incidents = await journal_with(tmp_path, Story().all_well().stumbles().all_well())
    incidents.write_soon("main", None, say=True)
    journal.close()
    (number,) = {file.stem for file in (tmp_path / "reports").iterdir()}
    assert number.startswith("main-s")
    forms = sorted(file.suffix for file in (tmp_path / "reports").iterdir())
    assert forms == [".json", ".md", ".svg"]


async def test_incident_list_is_cached_until_marked_changed(tmp_path):
    journal, incidents = await journal_with(tmp_path, failover())
    assert len(incidents.listed("main")) == 1
    story = Story().all_well().stumbles().all_well()
    for before, event, after, entry, now in story.steps:
        if entry is not None:
            number = incident_of_step(before, event, after) or 0
            await journal.append(Record("main", now.wall, number, entry, after))
    assert len(incidents.listed("main")) == 1
    incidents.changed("main")
    assert len(incidents.listed("main")) == 2
    journal.close()
