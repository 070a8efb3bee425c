"""Every condition that the detection tests try on real servers."""

from tests.lab.detection.condition import Condition
from tests.lab.detection.lost import LOST
from tests.lab.detection.network import NETWORK
from tests.lab.detection.ours import OURS
from tests.lab.detection.refusing import REFUSING
from tests.lab.detection.writing import WRITING

CONDITIONS: tuple[Condition, ...] = (*REFUSING, *WRITING, *NETWORK, *OURS, *LOST)
