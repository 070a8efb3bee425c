"""Compare the queries of the alerts and the dashboard with the exported metrics."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import yaml

from tests.support.metrics import samples

ROOT = Path(__file__).parents[2]
RULES = ROOT / "deploy" / "prometheus" / "failoverd.rules.yml"
ALERTMANAGER = RULES.with_name("failoverd.alertmanager.yml")
DASHBOARD = ROOT / "deploy" / "grafana" / "failoverd.json"
SELECTOR = re.compile(r"(failoverd_\w+)(?:\{([^}]*)\})?")
MATCHER = re.compile(r'(\w+)(=~|!~|!=|=)"([^"]*)"')
GROUPED = re.compile(r"\bby \(([^)]*)\)")
LEGEND = re.compile(r"\{\{\s*(\w+)\s*\}\}")
OF_PROMETHEUS = {"instance", "job", "le"}


def rules():
    """Return every alerting and recording rule in the rules file."""
    return [
        rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]
    ]


def alerts():
    return [rule for rule in rules() if "alert" in rule]


def rule_queries() -> Iterator[str]:
    """Yield each selector in the rules, including those in the queries of their texts."""
    for rule in rules():
        for text in (rule["expr"], *rule.get("annotations", {}).values()):
            yield from (selector[0] for selector in SELECTOR.finditer(text))


def dashboard():
    return json.loads(DASHBOARD.read_text())


def drawn() -> Iterator[tuple[str, str]]:
    """Yield each dashboard query with its legend format."""
    for panel in dashboard()["panels"]:
        yield from ((target["expr"], target["legendFormat"]) for target in panel["targets"])
    for annotation in dashboard()["annotations"]["list"]:
        yield annotation["expr"], annotation["textFormat"]


def queries() -> Iterator[str]:
    yield from (query for query, _ in drawn())


def legends() -> Iterator[tuple[str, str]]:
    """Yield each query with each label that its legend uses."""
    for query, legend in drawn():
        for label in LEGEND.findall(legend):
            yield query, label


def unserved(query: str, exposition: str) -> list[str]:
    """Return the metrics, labels and label values that a query uses but are not exported."""
    # Prometheus renames a metric's own label `job` to `exported_job`.
    served = samples(re.sub(r'(?<=[{,])job="', 'exported_job="', exposition))
    problems = []
    for name, matchers in SELECTOR.findall(query):
        matching = [sample for sample in served if sample.name == name]
        if not matching:
            problems.append(name)
            continue
        for label, relation, value in MATCHER.findall(matchers):
            values = {sample.labels.get(label) for sample in matching}
            wanted = value.split("|") if "~" in relation else [value]
            for wanted_value in wanted:
                if label not in matching[0].labels and label not in OF_PROMETHEUS:
                    problems.append(f"{name} has no label {label}")
                elif not wanted_value.startswith(("$", ".")) and wanted_value not in values:
                    problems.append(f"{name}: {label} is never {wanted_value}")
        labels = set().union(*(sample.labels for sample in matching)) | OF_PROMETHEUS
        for group in GROUPED.findall(query):
            problems += [
                f"{name} has no label {label}"
                for label in (word.strip() for word in group.split(","))
                if label not in labels
            ]
    return problems
