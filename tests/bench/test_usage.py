"""How the benchmark of a node's footprint counts the memory of several processes."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path

import pytest

BENCH = Path(__file__).parents[2] / "bench"
SIZE = 32 << 20

COPIER = """
import mmap, os, sys
print(flush=True)
input()
mapped = mmap.mmap(os.open(sys.argv[1], os.O_RDONLY), 0, access=mmap.ACCESS_READ)
copy = mapped[:]
print(flush=True)
sys.stdin.read()
"""


def test_a_mapped_file_counts_in_full_even_if_another_process_shares_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(str(BENCH))
    usage, file = import_module("arena.usage"), tmp_path / "library"
    file.write_bytes(b"x" * SIZE)
    command, pipe = [sys.executable, "-S", "-c", COPIER, str(file)], subprocess.PIPE
    with ExitStack() as stack:
        copiers = [stack.enter_context(subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe)) for _ in range(3)]
        group = [Path(f"/proc/{copier.pid}") for copier in copiers[:2]]
        for copier in copiers:
            copier.stdout.readline()
        before = usage.distinct_bytes(group)
        for copier in copiers:
            copier.stdin.write(b"\n")
            copier.stdout.readline()
        assert usage.distinct_bytes(group) - before == pytest.approx(3 * SIZE, abs=SIZE / 4)  # the file, and two copies
