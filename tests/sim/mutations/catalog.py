"""The catalog of planted defects, each a text replacement in a decision, effect or script.

`make mutations` plants one at a time and checks whether the simulator, the explorer or the unit
tests detect it. A defect in a shell script names its own test. A defect whose text no longer exists
counts as undetected.
"""

from tests.sim.mutations.defect import Mutation
from tests.sim.mutations.defects_in_budget import BUDGET
from tests.sim.mutations.defects_in_dead_man_and_targets import DEAD_MAN, LEASES, TARGETS
from tests.sim.mutations.defects_in_decisions import DECISION, ELECTION, PROOF
from tests.sim.mutations.defects_in_diagnosis import DIAGNOSIS, EVIDENCE, MEMORY
from tests.sim.mutations.defects_in_effects import EFFECTS
from tests.sim.mutations.defects_in_host_shutdowns import HOST_SHUTDOWNS
from tests.sim.mutations.defects_in_jobs import OTHERS
from tests.sim.mutations.defects_in_primary_lease import PRIMARY_LEASE
from tests.sim.mutations.defects_in_procedure import MACHINE, SITUATION, STEP
from tests.sim.mutations.defects_in_receivers import RECEIVERS
from tests.sim.mutations.defects_in_recovery import RECOVERY
from tests.sim.mutations.defects_in_restores import RESTORES
from tests.sim.mutations.defects_in_scripts import FENCING_SCRIPTS, WATCHER
from tests.sim.mutations.defects_in_unfit_standbys import UNFIT_STANDBYS

MUTATIONS: tuple[Mutation, ...] = (
    *DECISION, *PROOF, *ELECTION, *MEMORY, *DIAGNOSIS, *EVIDENCE, *STEP, *MACHINE, *SITUATION,
    *OTHERS, *DEAD_MAN, *TARGETS, *LEASES, *RECOVERY, *PRIMARY_LEASE, *RECEIVERS, *EFFECTS,
    *RESTORES, *HOST_SHUTDOWNS, *UNFIT_STANDBYS, *BUDGET, *FENCING_SCRIPTS, *WATCHER,
)  # fmt: skip
