"""No code searches failoverd's own messages for a literal text, so that they can be reworded."""

import ast
import re
from pathlib import Path

import pytest

import failoverd
from failoverd.core.facts.logical_slots import Obstacle
from failoverd.core.reconcile.rolling_restart import MAINTENANCE_REASON
from failoverd.core.reporting.message import ADVICE_SEPARATOR
from failoverd.setup.health.health_responder import RULES_BLOCK

SOURCE = Path(failoverd.__file__).parent
SEARCHES = {
    "startswith", "endswith", "removeprefix", "removesuffix", "partition", "rpartition", "split",
    "rsplit", "find", "index", "replace", "compile", "search", "match", "fullmatch", "findall",
    "sub",
}  # fmt: skip
MESSAGE = re.compile(r"\b(sentence|statement|title|advice|why|(job_)?detail)('\])?$")
PHRASE = re.compile(r"[A-Za-z][a-z]+ [A-Za-z ]*")

EXCEPTIONS = {
    # Earlier releases stored these texts.
    "setup/record/record_entry.py": ("at the top of ", "the role ", "cd /"),
    # An article is capitalized, unlike a node's name.
    "observability/incident_timeline.py": ("the ",),
    # These are commands, pg_hba.conf rules and the output of other programs.
    "setup/execution/installed.py": ("host ",),
    "setup/install/keeper.py": ("free ",),
    "setup/install/replacement.py": ("host replication,",),
    "setup/planning/requirements.py": ("shut down",),
    "setup/settings/set_settings.py": ("command line",),
    "transport/error_outcomes.py": ("shutting down",),
    "transport/etcd.py": ("closed network connection",),
    "transport/host_keys.py": ("host key", "is revoked"),
    "transport/login_errors.py": ("timeout expired",),
    "transport/setting_values.py": ("command line", "configuration file"),
}
"""The beginnings of the literals that each file may search for."""


def literals(node):
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node
    elif isinstance(node, (ast.Tuple, ast.List, ast.Set, ast.JoinedStr)):
        for child in ast.iter_child_nodes(node):
            yield from literals(child)


def searches_in(node):
    """Return each expression that a syntax node examines, with what it is compared to."""
    match node:
        case ast.Call(ast.Attribute(text, method), [pattern, *_]) if method in SEARCHES:
            return [(text, pattern)]
        case ast.Compare(left, _, [right]):
            return [(left, right), (right, left)]
        case ast.MatchValue(pattern):
            return [(node, pattern)]
    return []


def suspects(sources):
    """Yield each literal that is sought in a message's field, or that the product also prints."""
    sought, texts, docstrings = {}, set(), set()
    for name, source in sources.items():
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Constant):
                texts.update(literals(node))
            elif isinstance(node, ast.Expr):
                docstrings.add(node.value)
            for text, pattern in searches_in(node):
                sought |= dict.fromkeys(literals(pattern), (name, text))
    printed = "\n".join(node.value for node in texts - docstrings - sought.keys())
    for literal, (name, text) in sought.items():
        phrase, has_word = PHRASE.match(literal.value.lstrip()), re.search(r"\w", literal.value)
        if (phrase and phrase[0] in printed) or (has_word and MESSAGE.search(ast.unparse(text))):
            yield name, literal.value


@pytest.mark.long
def test_no_message_is_searched_for_a_literal():
    """Use a code or a field instead. For the text of another program, add an exception."""
    sources = {str(file.relative_to(SOURCE)): file.read_text() for file in SOURCE.rglob("*.py")}
    searches = suspects(sources)
    assert not [
        (name, text) for name, text in searches if not text.startswith(EXCEPTIONS.get(name, ()))
    ]


@pytest.mark.parametrize(
    "code",
    [
        'text.startswith(f"the role {name},")',
        '"max_size" in report.detail',
        'status["sentence"] == "ok"',
        're.compile("the role (a|b)")',
    ],
)
def test_search_of_a_message_is_detected(code):
    assert list(suspects({"reader": code, "writer": 'print(f"the role {name} exists")'}))


def test_phrases_that_earlier_releases_stored_as_codes_keep_their_wording():
    assert ADVICE_SEPARATOR == " To do: "
    assert MAINTENANCE_REASON == "failoverd restart is restarting this node"
    assert RULES_BLOCK == "the health check port"
    assert Obstacle.INVALID.value == "the slot is invalidated"
    assert Obstacle.GONE.value == "it was dropped or invalidated on the old primary"
    assert Obstacle.DROPPED.value == "it was dropped on the old primary"
