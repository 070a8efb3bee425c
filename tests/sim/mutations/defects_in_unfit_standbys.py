# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the handling of a standby that gives wrong results (rule 38)."""

from tests.sim.mutations.defect import of

UNFIT_STANDBYS = of(
    ("unfit-elected", "if terms.wanted is None and (why := why_unfit(name, memory)):", 'if why := "":',
     "An unfit standby is promoted, although no command has named it."),
    ("unfit-never-elected", "if terms.wanted is None and (why := why_unfit(name, memory)):", "if why := why_unfit(name, memory):",
     "No command can promote an unfit standby, so the loss of the primary's host has no way out."),
    ("unfit-collation-ignored", 'return OTHER_COLLATION if name in memory.other_collations else ""', 'return ""',
     "A standby with another collation is promoted automatically."),
)  # fmt: skip
