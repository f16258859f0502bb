"""The ledger's reference has every bucket, and says what happens to its entries when their author has gone."""

import re
from pathlib import Path

ROOT = Path(__file__).parent.parent
SOURCES = [*ROOT.glob("kairos_app/**/*.py"), *ROOT.glob("kairos_sdk/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")]


def buckets_in(heading: str, column: int) -> list[str]:
    section = (ROOT / "docs/reference/ledger.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]
    return [name for cells in rows for name in re.findall(r"`([\w-]+)`", cells[column])]


def test_each_bucket_has_one_statement_on_entries_whose_author_has_gone() -> None:
    listed = set(buckets_in("Buckets", 0))
    assert "peers" in listed
    assert sorted(buckets_in("When the author has gone", 1)) == sorted(listed)


def test_the_topics_of_the_plugins_are_listed() -> None:
    constant = re.compile(r'^[A-Z_]*TOPIC = "([\w-]+)"$', re.MULTILINE)
    topics = {name for path in SOURCES for name in constant.findall(path.read_text())}
    assert "fleet-definition" in topics
    assert topics - set(buckets_in("Buckets", 0)) == set()
