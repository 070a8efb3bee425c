"""The result of applying an operator command."""

from failoverd.core.state.machine import Machine
from failoverd.core.state.states import State

Applied = tuple[Machine, State]
"""The result of an operator's command: the updated cluster record and the state to enter."""
