"""Reads the CPU time and memory of a group of processes, each given as its directory in /proc."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

PAGE = os.sysconf("SC_PAGE_SIZE")

# An entry of /proc/PID/pagemap, see proc(5).
_ENTRY_SIZE = 8
_PRESENT = 1 << 63
_OF_FILE = 1 << 61

_MAPPING = re.compile(r"^(\w+)-(\w+) \S+ (\w+) (\S+ [1-9]\d*)", re.MULTILINE)
"""A line of /proc/PID/maps that maps a file: start, end, offset, and device with inode."""


def cpu_seconds(processes: Iterable[Path]) -> float:
    """Return the user and system time of processes and their exited children (proc(5), stat, fields 14 to 17)."""
    rows = [(process / "stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(ticks) for row in rows for ticks in row[11:15]) / os.sysconf("SC_CLK_TCK")


def rollup_bytes(processes: Iterable[Path], field: str) -> int:
    """Return the sum of one field of the processes' smaps_rollup, such as Pss."""
    rows = [line.split() for process in processes for line in (process / "smaps_rollup").read_text().splitlines()]
    return 1024 * sum(int(row[1]) for row in rows if row[0] == f"{field}:")


def distinct_bytes(processes: list[Path]) -> int:
    """Return the total memory of these processes, counting each page of a mapped file exactly once.

    This equals their PSS if no other process maps the same files.
    """
    pages = {page for process in processes for page in _file_pages(process)}
    return rollup_bytes(processes, "Pss_Anon") + PAGE * len(pages)


def _file_pages(process: Path) -> Iterator[tuple[str, int]]:
    """Yield the file and page number of each resident, unmodified page that the process maps from a file."""
    with (process / "pagemap").open("rb", buffering=0) as pagemap:
        for *numbers, file in _MAPPING.findall((process / "maps").read_text()):
            start, end, offset = (int(number, 16) // PAGE for number in numbers)
            entries = os.pread(pagemap.fileno(), (end - start) * _ENTRY_SIZE, start * _ENTRY_SIZE)
            for page, entry in enumerate(memoryview(entries).cast("Q"), offset):
                if entry & _PRESENT and entry & _OF_FILE:
                    yield file, page
