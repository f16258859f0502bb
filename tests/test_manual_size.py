"""No part of the manual grows unnoticed. To add words, first delete some that the code or another page has."""

import subprocess
from collections import Counter
from fnmatch import fnmatch
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

PARTS = {
    "start": ["README.md", "docs/README.md", "docs/tutorial/*"],
    "changelog": ["CHANGELOG.md"],
    "writing plugins": [
        "docs/how-to/write-a-plugin.md",
        "docs/reference/engines.md",
        "docs/reference/jobs-and-routes.md",
        "docs/reference/plugins.md",
        "docs/reference/public-modules.md",
        "docs/reference/services.md",
        "examples/*",
    ],
    "tasks": ["docs/how-to/*"],
    "reference": ["docs/reference/*", "docs/performance.md"],
    "plugins": ["plugins/*"],
    "contributing": [
        "CONTRIBUTING.md",
        "SECURITY.md",
        "bench/*",
        "docs/decisions/*",
        "docs/explanation/reading-the-code.md",
        "testing/*",
    ],
    "concepts": ["docs/explanation/*"],
}
"""A page belongs to the first part that names it."""

MAX_WORDS = {
    "start": 3_700,
    "changelog": 3_200,
    "writing plugins": 10_900,
    "tasks": 34_200,
    "reference": 27_200,
    "plugins": 27_200,
    "contributing": 15_200,
    "concepts": 17_800,
}


@pytest.fixture(scope="module")
def words():
    counts = Counter()
    for page in subprocess.check_output(["git", "ls-files", "*.md"], cwd=ROOT, text=True).splitlines():
        parts = [part for part, patterns in PARTS.items() if any(fnmatch(page, each) for each in patterns)]
        assert parts, f"{page} belongs to no part of the manual"
        counts[parts[0]] += len((ROOT / page).read_text().split())
    return counts


@pytest.mark.parametrize("part", PARTS)
def test_a_part_of_the_manual_stays_within_its_size(words, part):
    assert 0 < words[part] <= MAX_WORDS[part]
