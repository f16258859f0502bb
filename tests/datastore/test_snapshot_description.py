"""A snapshot's description travels between machines as JSON."""

import pytest

from kairos_core import EngineError, Snapshot

SNAPSHOT = Snapshot(engine="k3s", version="v1.35.1+k3s1", kind="sqlite", cluster_uid="0f3c", node_name="edge-7")


def test_a_description_with_keys_from_a_newer_version_is_read() -> None:
    assert Snapshot.from_json({**SNAPSHOT.to_json(), "later": 1}) == SNAPSHOT


@pytest.mark.parametrize("version", [None, 7, "", "v" * 254, "v1\x1b[2J"], ids=lambda each: repr(each)[:8])
def test_a_description_with_an_invalid_field_is_refused(version: object) -> None:
    with pytest.raises(EngineError, match="no valid version"):
        Snapshot.from_json({**SNAPSHOT.to_json(), "version": version})


def test_a_description_that_is_not_a_mapping_is_refused() -> None:
    with pytest.raises(EngineError, match="no valid engine"):
        Snapshot.from_json(["k3s"])
