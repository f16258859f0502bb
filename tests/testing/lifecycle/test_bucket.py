"""The lifecycle test notices a file that the newest index names, even if it is missing only for a moment."""

import hashlib
from types import SimpleNamespace

import pytest

from kairos_core import Identity
from kairos_sdk.offsite.index import Index, IndexKey, encode_index
from kairos_sdk.offsite.store import StoredFile
from kairos_testing.lifecycle.bucket import Bucket
from kairos_testing.small_s3 import Change

OPERATOR = Identity(bytes(32))


def digest(content):
    return hashlib.sha256(content).hexdigest() if content else ""


def index(number, name, operator=OPERATOR):
    files = {f"cluster-a/{name}": StoredFile(4, digest(b"data"))}
    draft = Index(cluster_uid="a", kind="datastore", time=0, files=files)
    return f"indexes/datastore/{number:012d}.json", encode_index(draft, number, IndexKey.derive(operator))


FIRST = [("old", b"data"), index(1, "old")]


@pytest.mark.parametrize(
    ("writes", "is_damaged"),
    [
        ([("new", b"data"), index(2, "new"), ("old", b"")], False),
        ([index(2, "new", Identity(bytes([1] * 32)))], False),
        ([index(2, "new"), ("new", b"data")], True),
        ([("new", b"data"), ("old", b""), index(2, "new")], True),
        ([("old", b"other"), ("old", b"data")], True),
        ([(FIRST[1][0], b"")], True),
    ],
)
def test_the_order_of_the_writes_counts(writes, is_damaged):
    writes = [*FIRST, *writes]
    changes = [Change(time=0, source="", name=f"home/cluster-a/{name}", sha256=digest(data)) for name, data in writes]
    contents = {digest(data): data for _, data in writes}
    bucket = Bucket(SimpleNamespace(changes=lambda start: changes[start:], content=contents.get), OPERATOR)
    bucket.update()
    assert bool(bucket.damage) == is_damaged


@pytest.mark.parametrize(
    ("source", "directory", "is_intrusion"),
    [("old", "a", False), ("new", "a_2", False), ("new", "a", True), ("old", "a_2", True), ("drill", "a_3", True)],
)
def test_only_the_first_writers_network_may_change_a_directory(source, directory, is_intrusion):
    def change(source, directory):
        return Change(time=0, source=source, name=f"home/cluster-{directory}/file", sha256="")

    changes = [change("old", "a")]
    bucket = Bucket(SimpleNamespace(changes=lambda start: changes[start:]), OPERATOR)
    bucket.readers.add("drill")
    bucket.begin_network(left_behind=["old"])
    changes += [change("new", "a_2"), change(source, directory)]
    bucket.update()
    assert bool(bucket.intrusions) == is_intrusion
