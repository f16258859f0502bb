"""A snapshot's description travels between machines as JSON."""

import pytest

from kairos_core import EngineError, Snapshot

SNAPSHOT = Snapshot(engine="k3s", version="v1.35.1+k3s1", kind="sqlite", cluster_uid="0f3c", node_name="edge-7")


def test_snapshot_metadata_may_have_unknown_keys_from_a_newer_version() -> None:
    assert Snapshot.from_json({**SNAPSHOT.to_json(), "later": 1}) == SNAPSHOT


@pytest.mark.parametrize("version", [None, 7, "", "v" * 254, "v1\x1b[2J"], ids=lambda each: repr(each)[:8])
def test_snapshot_metadata_with_an_invalid_version_is_rejected(version: object) -> None:
    with pytest.raises(EngineError, match="no valid version"):
        Snapshot.from_json({**SNAPSHOT.to_json(), "version": version})


def test_snapshot_metadata_that_is_not_a_mapping_is_rejected() -> None:
    with pytest.raises(EngineError, match="no valid engine"):
        Snapshot.from_json(["k3s"])


@pytest.mark.parametrize("commit", ["c5b15879", "HEAD", ""])
def test_the_commit_in_the_version_of_an_older_k3s_backup_is_dropped(commit: str) -> None:
    older = {**SNAPSHOT.to_json(), "version": f"v1.35.1+k3s1 ({commit})"}
    assert Snapshot.from_json(older) == SNAPSHOT
    assert Snapshot.from_json({**older, "engine": "other"}).version == older["version"]
