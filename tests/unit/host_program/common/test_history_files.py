"""A history file gives the same positions however its version of PostgreSQL spells them."""

import random
import re
import subprocess

from failoverd.core.facts.values import Lsn
from tests.support.written import ROOT

SOURCE = (ROOT / "failoverd/host_program/probes/status.sh").read_text()
FUNCTION = re.search(r"(?ms)^read_parents\(\) \{.*?^\}", SOURCE)[0]


def test_padded_and_unpadded_positions_are_read_as_the_daemon_spells_them(tmp_path):
    draw = random.Random(19)
    positions = [0, 1 << 32, *(draw.getrandbits(draw.randrange(1, 48)) for _ in range(50))]
    lines = ["# a comment", "", "1\tnonsense\treason"]
    for timeline, position in enumerate(positions, 1):
        width = draw.choice([1, 8])
        lines.append(f"{timeline}\t{position >> 32:X}/{position & 0xFFFFFFFF:0{width}X}\treason")
    (tmp_path / "history").write_text("\n".join([*lines, ""]))
    script = f'{FUNCTION}\nread_parents {tmp_path}/history; echo "$PARENTS"'

    output = subprocess.run(["sh", "-uc", script], capture_output=True, text=True, check=True)

    assert output.stdout.split() == [f"{n}:{Lsn(p)}" for n, p in enumerate(positions, 1)]
