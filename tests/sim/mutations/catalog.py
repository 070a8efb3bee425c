"""The catalog of planted defects, each a text replacement in the decision code.

`make mutations` plants one at a time and checks whether the simulator, the explorer or the unit
tests detect it. A defect whose text no longer exists counts as undetected.
"""

from __future__ import annotations

from tests.sim.mutations.defect import Mutation
from tests.sim.mutations.defects_elsewhere import OTHERS
from tests.sim.mutations.defects_of_choices import DECISION, ELECTION, PROOF
from tests.sim.mutations.defects_of_procedure import MACHINE, SITUATION, STEP
from tests.sim.mutations.defects_of_sight import DIAGNOSIS, EVIDENCE, MEMORY
from tests.sim.mutations.defects_of_ways import DEAD_MEN, LEASES, WAYS

MUTATIONS: tuple[Mutation, ...] = (
    *DECISION, *PROOF, *ELECTION, *MEMORY, *DIAGNOSIS, *EVIDENCE, *STEP, *MACHINE, *SITUATION,
    *OTHERS, *DEAD_MEN, *WAYS, *LEASES,
)  # fmt: skip
