"""Compares a sample of output in the manual with what its command has printed.

A sample is a `text` block that begins with `$ COMMAND`. A line with only `…` stands for the lines that it leaves out.
"""

import re
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[1]
OMITTED = "…"

_VALUES = {
    "TIME": r"\d{4}-\d\d-\d\d \d\d:\d\d(:\d\d)? UTC",
    "AGE": r"(less than a minute|\d+ min) ago",
    "ADDRESS": r"\b\d+(\.\d+){3}\b",
    "VERSION": r"\bv?\d+\.\d+\.\d+[\w+-]*",
    "SIZE": r"\b\d+(\.\d)? [kMG]B\b",
    "DURATION": r"\b\d+(m\d+)?[sm]\b",
    "ID": r"\b[0-9a-f]{8,}\b",
    "HOME": r"(/var/lib)?/home/\w+",
    "NODE": r"\bnode-\d\b",
}
"""The values that differ between two runs. The election decides which node has which role."""


def read_samples(page):
    """Return the command and the output of each sample of a page."""
    return re.findall(r"^```text\n\$ (.*?)\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)


def read_sample(page):
    """Return the command and the output of a page's only sample."""
    [sample] = read_samples(page)
    return sample


def require_sample(page, printed, *, position=0, in_any_order=False):
    """Fail unless the page shows this output. Use `in_any_order` where machines work at the same time."""
    _, shown = read_samples(page)[position]
    assert matches(shown, printed, in_any_order=in_any_order), f"update the sample in {page}. The output is:\n{printed}"


def matches(shown, printed, *, in_any_order=False):
    expected, found = _lines(shown), _lines(printed)
    if not in_any_order:
        pattern = "".join(r"(?:.*\n)*" if line == OMITTED else f"{re.escape(line)}\n" for line in expected)
        return re.fullmatch(pattern, "".join(f"{line}\n" for line in found)) is not None
    if OMITTED in expected:
        return Counter(line for line in expected if line != OMITTED) <= Counter(found)
    return Counter(expected) == Counter(found)


def _lines(text):
    """Return the lines without their values, and without the widths of columns, which depend on those."""
    for name, pattern in _VALUES.items():
        text = re.sub(pattern, name, text)
    return [re.sub(" {2,}", "  ", line) for line in text.strip().splitlines()]
