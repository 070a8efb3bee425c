"""Finds the words that a reader sees on a page, and failoverd's own terms among them."""

import re
from pathlib import Path

from failoverd.core.diagnosis.diagnosis import Diagnosis
from tests.support.written import ROOT

FAMILIAR = {"cluster", "node"}
"""The glossary's terms that every PostgreSQL administrator uses. They need no definition."""
NOT_COUNTED = {
    "switchover": "Patroni, repmgr and pg_auto_failover use it in the same sense",
    "fence agent": "it is the name of third-party programs, as in Debian's fence-agents",
    "armed": "it is a state of the dead-man switch, which is counted",
}
"""Terms that must be defined, but are not further terms of our own, with the reason."""
OPERATOR_TERMS = {
    "blocked", "cooldown", "dead-man switch", "fence", "incident", "keeper", "maintenance",
    "pause", "probe", "redirect target", "rejoin", "start gate",
}  # fmt: skip
"""Our own terms that an operator has to learn."""
IRREGULAR = {
    "armed": r"(?:dis)?arm(?:s|ed|ing)?",
    "blocked": r"block(?:s|ed|ing)?",
    "diagnosis": r"diagnos\w+",
    "diverged": r"diverg\w+",
    "election": r"elect(?:s|ed|ing|ions?)?",
    "freeze": r"freez\w+|frozen?",
    "redirect target": r"redirect(?:s|ed|ing)?(?: targets?)?",
    "rehearsal": r"rehears\w+",
    "start gate": r"(?:start )?(?:un)?gate[sd]?",
    "vouches": r"vouch\w*",
}
"""Patterns for the terms whose other forms do not follow from their spelling."""
EVERYDAY = {
    "effect": r"(?<!take )(?<!takes )effects?",
    "hold": r"(?:an?|the) hold",
    "machine": r"(?<!virtual )machines?",
    "open": r"open(?:s|ed)? (?:\w+ ){0,2}gates?|gates? \w+ open",
    "round": r"rounds?(?! trip)",
}
"""Patterns that tell a term from the everyday word with the same spelling."""


def glossary_terms() -> set[str]:
    """Return the terms that the glossary defines, emphasizes or links to, and the diagnoses."""
    glossary = (ROOT / "docs" / "glossary.md").read_text()
    introduction, _, table = glossary.partition("\n|---|---|\n")
    linked = re.findall(r"\[([^\]]+)\]\((?!design)[\w-]+\.md", introduction)
    terms = [term for text in linked for term in re.split(r"\sand\s", text)]
    terms += re.findall(r"^\| ([^|]+) \|", table, re.MULTILINE)
    terms += re.findall(r"(?<!\*)\*([^*]+)\*(?!\*)", glossary)
    names = {" ".join(term.lower().split()) for term in terms} - {"disarming"}  # See "armed".
    return names | {f"`{diagnosis}`" for diagnosis in Diagnosis}


def visible_text(page: Path) -> str:
    """Return the text of a page and of its drawings, without comments and link targets."""

    def with_labels(image: re.Match[str]) -> str:
        drawing = (page.parent / image[2]).read_text()
        return " ".join([image[1], *re.findall(r"<text[^>]*>([^<]*)", drawing)])

    text = re.sub(r"<!--.*?-->", "", page.read_text(), flags=re.DOTALL)
    text = re.sub(r"!\[([^\]]*)\]\(([^)]*\.svg)\)", with_labels, text)
    return re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", text)


def word_count(text: str) -> int:
    """Count words, including those of commands and outputs, but not Markdown's punctuation."""
    return sum(bool(re.search(r"\w", word)) for word in re.sub(r"```\w*", "", text).split())


def first_uses(text: str, terms: set[str]) -> dict[str, bool]:
    """Map each term in the text to whether its first use is in italics, which marks a definition.

    Commands and configuration keys are not uses, because the reader only types them. Their output
    is, and so is a single word in backticks.
    """
    text = re.sub(r"^```sh\n.*?^```", "", text, flags=re.MULTILINE | re.DOTALL).replace("```", "")
    text = re.sub(r"`[^`]+`", lambda code: code[0] if code[0][1:-1].isidentifier() else "", text)
    text = " ".join(text.replace("**", "").split())
    uses = {
        term: re.search(rf"(\*)?(?<![\w-])(?:{_pattern(term)})(?![\w-])(\*)?", text, re.IGNORECASE)
        for term in terms
    }
    return {term: bool(use[1] and use[2]) for term, use in uses.items() if use}


def any_of(terms: set[str]) -> re.Pattern[str]:
    """Return a pattern that finds any of the terms in plain text."""
    return re.compile(rf"(?<![\w-])(?:{'|'.join(map(_pattern, terms))})(?![\w-])", re.IGNORECASE)


def _pattern(term: str) -> str:
    """Return a pattern for the term, its plural and its verb forms."""
    if term.startswith("`"):
        return term
    stem = re.escape(re.sub(r"(?:ed|es|e|(?<![su])s)$", "", term))
    return (IRREGULAR | EVERYDAY).get(term, rf"{stem}(?:e|s|es|ed|ing)?")
