"""Maps names in the code to the names stored in journals and in etcd, where the two differ.

Daemons of two versions read each other's records during an upgrade, and a journal is read for
years. A class or field may be renamed in the code, but its stored name must never change.
"""

from collections.abc import Mapping

from failoverd.core.facts.storage import Field, marks_of

CLASSES: Mapping[str, str] = {
    "DeadlinePassed": "Woke",
    "DivergenceCount": "Counted",
    "HostClockReading": "Reading",
    "JournalEntry": "Entry",
    "LossToMeasure": "Unmeasured",
    "ManagedStandbys": "Keeping",
    "PreparePrimary": "Equip",
    "PrimaryPrepared": "Equipped",
    "ServerRun": "ArmedFor",
    "SyncGuarantee": "Promise",
}
"""Renamed classes, as `"NameInCode": "StoredName"`."""


def stored_class(kind: type) -> str:
    return CLASSES.get(kind.__name__, kind.__name__)


def stored_field(field: Field) -> str:
    return marks_of(field).get("name", field.name)
