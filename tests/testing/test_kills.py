"""The kill -9 check passes a correct store, and catches stores that lose or partly save batches."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from textwrap import dedent

import pytest

from kairos_testing.kills import KEYS, batch_of, check_survives_kills
from kairos_testing.repeats import repeats

pytestmark = pytest.mark.system

STORES = """
    import os, pickle
    from kairos_core.interfaces import LedgerStore

    class Whole(LedgerStore):
        '''Rewrites the whole file for each batch, and renames it into place.'''

        def __init__(self, directory):
            self.path = directory / "ledger"
            self.content = None

        def load(self):
            if self.content is None:
                self.content = pickle.loads(self.path.read_bytes()) if self.path.exists() else {}
            return list(self.content.values())

        def save(self, batch):
            self.load()
            for place in batch.delete:
                self.content.pop(place, None)
            self.content.update({(bucket, key): signed for bucket, key, signed in batch.put})
            self.write()

        def write(self):
            unfinished = self.path.with_suffix(".new")
            unfinished.write_bytes(pickle.dumps(self.content))
            unfinished.replace(self.path)

        def close(self):
            pass

    class Lazy(Whole):
        '''Writes only every third batch.'''

        waiting = 0

        def write(self):
            self.waiting += 1
            if self.waiting == 3:
                self.waiting = 0
                super().write()

    class Tearing(Whole):
        '''Saves the two halves of a batch one after the other.'''

        def save(self, batch):
            half = len(batch.put) // 2
            super().save(type(batch)(put=batch.put[:half], delete=batch.delete))
            super().save(type(batch)(put=batch.put[half:]))

    class InPlace(Whole):
        '''Overwrites the file.'''

        def write(self):
            self.path.write_bytes(pickle.dumps(self.content))

    class Failing(Whole):
        def write(self):
            raise OSError("the disk is on fire")
"""


@pytest.fixture
def stores(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], str]]:
    """Return a function that gives the entry point of a test store, importable in child processes too."""
    site = tmp_path / "site"
    site.mkdir()
    (site / "kairos_test_stores.py").write_text(dedent(STORES))
    monkeypatch.setenv("PYTHONPATH", str(site))
    monkeypatch.syspath_prepend(str(site))
    yield lambda name: f"kairos_test_stores:{name}"
    sys.modules.pop("kairos_test_stores", None)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """An empty directory for a store."""
    place = tmp_path / "store"
    place.mkdir()
    return place


def test_an_atomic_store_passes_the_crash_safety_check(stores: Callable[[str], str], directory: Path) -> None:
    kills = repeats(5, 20)
    assert check_survives_kills(stores("Whole"), directory, kills) > kills


@pytest.mark.parametrize(
    ("name", "error", "said"),
    [
        ("Lazy", AssertionError, "are lost"),
        ("Tearing", AssertionError, "is partly saved"),
        ("InPlace", (EOFError, pickle.UnpicklingError), "truncated|out of input"),  # a partly written file
    ],
)
def test_the_crash_safety_check_catches_a_store_that_loses_or_corrupts_data(
    name: str, error: type[Exception], said: str, stores: Callable[[str], str], directory: Path
) -> None:
    with pytest.raises(error, match=said):
        check_survives_kills(stores(name), directory)


def test_the_crash_safety_check_fails_if_the_writer_exits_before_being_killed(
    stores: Callable[[str], str], directory: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(AssertionError, match=r"exited on its own after batch -1: 'ended 1\\n'; see its stderr"):
        check_survives_kills(stores("Failing"), directory, kills=5)
    assert "the disk is on fire" in capfd.readouterr().err


def test_the_error_names_the_lost_entry_and_the_random_seed(stores: Callable[[str], str], directory: Path) -> None:
    with pytest.raises(AssertionError, match=r"seed 7\).* acknowledged entries are lost, such as b'batch \d+"):
        check_survives_kills(stores("Lazy"), directory, seed=7)


def test_generated_batches_are_deterministic_and_include_writes_and_deletes() -> None:
    batches = [batch_of(number) for number in range(1000)]
    assert batches == [batch_of(number) for number in range(1000)]
    assert {len(batch.delete) for batch in batches} == {0, 1, 2}
    assert len({place for batch in batches for place in batch.delete}) == KEYS
    assert all(batch.put for batch in batches)


def test_each_batch_has_an_entry_that_the_next_leaves_alone() -> None:
    for batch, following in pairwise(map(batch_of, range(1000))):
        assert {each[:2] for each in batch.put} - {each[:2] for each in following.put + following.delete}
