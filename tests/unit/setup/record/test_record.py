"""setup.json follows the changes that someone else has applied."""

from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record import Record
from failoverd.setup.steps import steps
from failoverd.text import hba_rule
from tests.support.inspected_hosts import pair


def test_rules_that_were_pasted_replace_the_recorded_ones(tmp_path):
    """`add` and `remove` rewrite the block from the record, and would drop the newer rules."""
    member, record = pair()[0], Record(Shell(""), str(tmp_path))
    rules = [hba_rule("postgres", "failoverd", "192.0.2.1"), steps.keeper_rule("r", "192.0.2.1")]
    record.add(steps.access_rules(member, rules[:1]), "pg1")
    record.add_missing([(steps.access_rules(member, rules), "pg1")])
    assert len(record.made) == 1
    assert record.rules_on("pg1")["192.0.2.1"]["rules"].splitlines() == rules
