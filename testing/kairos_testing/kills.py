"""For authors of ledger stores: checks that a store loses no acknowledged write when `kill -9` hits at any moment.

def test_no_acknowledged_batch_is_lost(tmp_path):
    check_survives_kills("my_package:MyStore", tmp_path)

A separate process saves batches continuously, and writes each batch number to a pipe after `save` has
returned. The changes of batch N follow from N alone, so the last number determines the content.
"""

from __future__ import annotations

import itertools
import os
import random
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import NoReturn

from kairos_core.interfaces import LedgerStore, StoreBatch

KEYS = 120
"""The number of keys that are rewritten. More keys make the store larger and its snapshots rarer."""

BATCHES = 40
"""The maximum number of batches before a writer is killed. A fifth of the writers are killed during startup."""

AGONY = 0.01
"""The maximum extra delay in seconds before the kill. Keep it short compared with a few batches, or all writers are
killed in the same batch."""

type Content = dict[tuple[str, str], bytes]


def check_survives_kills(factory: str, directory: Path, kills: int = 200, seed: int | None = None) -> int:
    """Kill a writer process repeatedly, and check the store after each kill. Return the number of saved batches.

    `factory` names the store like an entry point (`package.module:Class`). It is called with `directory`, which starts
    empty. After each kill, the store must hold exactly the acknowledged batches, optionally plus the whole batch in
    progress. Raises AssertionError with the lost entries and the seed, or StoreError if the store cannot be loaded.
    """
    seed = random.SystemRandom().getrandbits(32) if seed is None else seed
    moments = random.Random(seed)
    expected: Content = {}
    following = 0
    with _writer_process(factory, directory) as last_acknowledged:
        for kill in range(1, kills + 1):
            batches = moments.randrange(-BATCHES // 4, BATCHES)
            last = last_acknowledged(following, batches, moments.uniform(0, AGONY))
            for number in range(following, last + 1):
                _apply(batch_of(number), expected)
            following = last + 1
            where = f"after kill {kill} of {kills} (seed {seed}), when batch {last} was the last acknowledged"
            following += _settle(_loaded(factory, directory), expected, following, where)
    return following


def batch_of(number: int) -> StoreBatch:
    """Return write batch number N, which adds, changes and deletes entries of realistic sizes."""
    draw = random.Random(number)
    places = draw.sample([(f"bucket {key % 3}", str(key)) for key in range(KEYS)], 8)
    # The next batch leaves the last place alone. Otherwise a lost batch could look like a part of the next one.
    put = [*places[: draw.randint(1, 6)], ("latest", str(number % 2))]
    size = draw.choice((1, 10, 10, 100, 1000))
    return StoreBatch(
        put=tuple((bucket, key, f"batch {number}, {key}; ".encode() * size) for bucket, key in put),
        delete=tuple(places[6 : 6 + draw.randint(0, 2)]),
    )


def _apply(batch: StoreBatch, content: Content) -> None:
    for place in batch.delete:
        content.pop(place, None)
    content.update({(bucket, key): signed for bucket, key, signed in batch.put})


def _settle(found: list[bytes], expected: Content, following: int, where: str) -> int:
    """Check the store's content after a kill. Return 1 if the interrupted batch was saved completely, else 0."""
    if sorted(found) == sorted(expected.values()):
        return 0
    acknowledged = set(expected.values())
    _apply(batch_of(following), expected)
    lost = sorted(signed[:40] for signed in (acknowledged & set(expected.values())) - set(found))
    assert not lost, f"{where}, {len(lost)} acknowledged entries are lost, such as {lost[0]!r}"
    assert sorted(found) == sorted(expected.values()), (
        f"{where}, batch {following} is partly saved, or old entries remain"
    )
    return 1


def _loaded(factory: str, directory: Path) -> list[bytes]:
    store = _factory(factory)(directory=directory)
    try:
        return list(store.load())
    finally:
        store.close()


def _factory(name: str) -> Callable[..., LedgerStore]:
    module, _, attribute = name.partition(":")
    found: Callable[..., LedgerStore] = getattr(import_module(module), attribute)
    return found


# -- the process that is killed -----------------------------------------------------------------------------------


@contextmanager
def _writer_process(factory: str, directory: Path) -> Iterator[Callable[[int, int, float], int]]:
    """Start a helper process that forks the writer processes. Forking is much faster than starting Python each time.

    Yields a function (first batch, batches, seconds) that starts a writer and kills it `seconds` after it has saved
    that many batches. It returns the last acknowledged batch, or `first - 1` if there was none.
    """
    argv = [sys.executable, "-m", __name__, factory, str(directory)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdin is not None
        assert parent.stdout is not None
        orders = parent.stdin
        answers = parent.stdout

        def last_acknowledged(first: int, batches: int, seconds: float) -> int:
            print(first, file=orders, flush=True)
            last = first - 1
            line = "\n"
            while last - first + 1 < batches and line[:-1] in ("", str(last)):
                line = answers.readline()
                last += line == f"{last + 1}\n"
            time.sleep(seconds)
            print("kill", file=orders, flush=True)
            while line and not line.startswith("ended"):
                line = answers.readline()
                # The last line may be incomplete: the kill came while it was written.
                last += line.strip() == str(last + 1)
            killed = f"ended {-signal.SIGKILL}\n"
            assert line == killed, f"the writer exited on its own after batch {last}: {line!r}; see its stderr"
            return last

        yield last_acknowledged


def _fork_writers(factory: Callable[..., LedgerStore], directory: Path) -> None:
    """Start and kill the processes that write to the store, as instructed on standard input.

    A line with a number forks a writer. The next line, or EOF, kills that writer.
    """
    for first in sys.stdin:
        pid = os.fork()
        if not pid:
            _write(factory, directory, int(first))
        sys.stdin.readline()
        os.kill(pid, signal.SIGKILL)
        print("\nended", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


def _write(factory: Callable[..., LedgerStore], directory: Path, first: int) -> NoReturn:
    try:
        store = factory(directory=directory)
        for number in itertools.count(first):
            store.save(batch_of(number))
            print(number, flush=True)
    except BaseException:
        traceback.print_exc()
        print("failed", flush=True)  # the parent waits for the next number
    os._exit(1)


if __name__ == "__main__":
    _fork_writers(_factory(sys.argv[1]), Path(sys.argv[2]))
