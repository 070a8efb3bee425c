"""The manual's index is complete, and benchmarks can update their page."""

import re

from click.testing import CliRunner

from bench.page import medians, write
from failoverd.cli.main import cli
from tests.support.written import README, ROOT

DOCS = ROOT / "docs"


def test_index_links_to_every_page_but_redirects():
    linked = set(re.findall(r"\]\(([\w-]+\.md)", (DOCS / "index.md").read_text()))
    pages = {page.name for page in DOCS.glob("*.md") if page.read_text().count("\n") > 1}
    assert pages - linked == {"index.md"}


def test_help_lists_the_daily_commands_first():
    commands = re.findall(
        r"^  ([a-z][\w-]+)  ", CliRunner().invoke(cli, ["--help"]).output, re.MULTILINE
    )
    assert commands[:6] == ["status", "check", "report", "maintenance", "restart", "switchover"]


def test_benchmark_writes_chosen_columns_without_spreads(tmp_path):
    printed = "| a | b | c | d | e |\n|---|---|---|---|---|\n| x | 1.5 / 2.0 | 9 | 3 (2 to 4) |  |"
    page = tmp_path / "page.md"
    page.write_text("before\n<!-- x: begin -->\nold\n<!-- x: end -->\nafter\n")
    write(page, medians([printed, "", "A note."], {0: "A", 3: "D", 1: "B", 4: "E"}), "x")
    assert page.read_text() == (
        "before\n<!-- x: begin -->\n| A | D | B | E |\n|---|---|---|---|\n| x | 3 | 1.5 | - |\n"
        "<!-- x: end -->\nafter\n"
    )


def test_performance_page_has_the_section_of_each_benchmark():
    sections = re.findall(r"<!-- ([\w-]+): begin -->", (DOCS / "performance.md").read_text())
    benchmarks = re.search(r"^BENCHMARKS := (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert sorted(sections) == sorted(benchmarks[1].split())


def trial_counts(section):
    """Return the numbers of trials in a section's table, or in the sentence below it."""
    header, _, *rows = (
        [cell.strip() for cell in line.split("|")]
        for line in section.splitlines()
        if line.startswith("|")
    )
    columns = [index for index, title in enumerate(header) if title == "trials"]
    in_table = [row[index] for row in rows for index in columns]
    seeds = re.findall(r"\| (\d+)-(\d+) \|", section)
    in_table += [int(last) - int(first) + 1 for first, last in seeds]
    return list(map(int, in_table or re.findall(r"^Trials: (\d+)", section, re.MULTILINE)))


def test_every_figure_has_at_least_five_trials():
    page = (DOCS / "performance.md").read_text()
    sections = re.findall(r"<!-- ([\w-]+): begin -->(.*?)<!-- \1: end -->", page, re.DOTALL)
    assert [name for name, text in sections if min(trial_counts(text), default=0) < 5] == []


def test_readme_repeats_the_measured_outages():
    page, readme = (DOCS / "performance.md").read_text(), README.read_text()

    def figures(row, text=page):
        cells = re.search(rf"^\| {re.escape(row)} \|(.*)\|$", text, re.MULTILINE)[1].split("|")
        return [float(cell) for cell in cells]

    routes, hang = page.partition("<!-- routes: begin -->")[2], figures("hang")[1]
    crash, (_, lost_host, with_patroni) = figures("crash")[1], figures("lost host")
    proxied_crash, proxied_lost_host = (figures(row, routes)[2] for row in ("crash", "lost host"))
    headline = re.search(r"\*\*It is fast.\*\*(.*?)\n- ", readme, re.DOTALL)[1]
    assert re.findall(r"([\d.]+) s\b", headline) == [
        f"{crash:.1f}", f"{lost_host:.1f}", f"{with_patroni:.0f}",
    ]  # fmt: skip
    reboot, _, patroni_reboot, *_ = figures("idle", page.partition("<!-- reboot: begin -->")[2])
    assert f"where Patroni needs {patroni_reboot:.1f} s" in readme
    assert re.findall(r"\| ([\d.]+) s (?=\|)", readme) == [
        f"{crash:.1f}", f"{proxied_crash:.1f}", f"{reboot:.1f}", f"{hang:.1f}",
        f"{lost_host:.1f}", f"{proxied_lost_host:.1f}",
        f"{figures('its data disk hangs')[1]:.0f}",
        f"{figures('half of its packets are lost')[1]:.0f}",
    ]  # fmt: skip
