"""The list of past releases agrees with the changelog and with git."""

import re

import pytest

from tests.support.releases import RELEASES, ROOT, package_before


def test_list_has_every_version_of_the_changelog_but_the_one_in_preparation():
    changelog = (ROOT / "CHANGELOG.md").read_text()
    _, *past = re.findall(r"^## (Unreleased|\d\S*)", changelog, re.MULTILINE)
    assert list(dict.fromkeys(release.version for release in reversed(RELEASES))) == past


@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit[:8])
@pytest.mark.long
def test_commit_has_the_listed_version_and_journal_schema(release):
    package = package_before(release.commit) / "failoverd"
    assert f'__version__ = "{release.version}"' in (package / "__init__.py").read_text()
    source = "".join(file.read_text() for file in package.rglob("*.py"))
    assert f"\nSCHEMA_VERSION = {release.journal_schema}\n" in source
