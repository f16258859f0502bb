"""Fake k3s servers converge when nodes and etcd members are added, removed and added again."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from kairos_testing.k3s.store import Heartbeat, Store


def beat(name: str, password: str = "own") -> Heartbeat:
    return Heartbeat(name, password, "10.1.0.1", ())


@pytest.fixture
def stores(tmp_path: Path) -> tuple[Store, Store]:
    """Two servers of one cluster, `b` on the second."""
    one, two = (Store(tmp_path / name, shared=False) for name in ("one", "two"))
    one.initialise("etcd", "token", {})
    one.add_member("b", "https://b:6443")
    two.merge(one.copy())
    two.beat(beat("b"), is_first=True)
    for _ in range(9):
        two.beat(beat("b"), is_first=False)
    one.merge(two.copy())
    return one, two


def names(store: Store) -> list[str]:
    return [name for name, _, _ in store.nodes(10.0)]


def test_a_deleted_node_stays_deleted_despite_heartbeats_to_another_server(stores: tuple[Store, Store]) -> None:
    one, two = stores
    one.forget("b")
    for _ in range(9):
        two.beat(beat("b"), is_first=False)  # it has not seen the deletion yet
    one.merge(two.copy())
    assert names(one) == []
    two.merge(one.copy())
    two.beat(beat("b"), is_first=False)
    assert names(two) == []


def test_a_node_that_the_store_lacks_registers_only_when_it_starts(stores: tuple[Store, Store]) -> None:
    one, _ = stores
    one.beat(beat("c"), is_first=False)  # as after the restore of a snapshot that is older than the node
    assert names(one) == ["b"]
    one.beat(beat("c"), is_first=True)
    assert names(one) == ["b", "c"]


def test_a_deleted_node_can_register_with_a_new_password_after_a_restart(stores: tuple[Store, Store]) -> None:
    one, two = stores
    one.forget("b")
    one.beat(beat("b", "another"), is_first=True)
    two.merge(one.copy())
    assert names(one) == names(two) == ["b"]
    with pytest.raises(PermissionError):
        two.beat(beat("b"), is_first=True)


def test_a_cordon_is_replicated_and_is_cleared_when_the_node_is_deleted(stores: tuple[Store, Store]) -> None:
    one, two = stores
    one.cordon("b")
    two.beat(beat("b"), is_first=False)
    two.merge(one.copy())
    assert [node["unschedulable"] for _, node, _ in two.nodes(10.0)] == [True]
    one.forget("b")
    one.beat(beat("b"), is_first=True)
    two.merge(one.copy())
    assert [node["unschedulable"] for _, node, _ in two.nodes(10.0)] == [False]


def test_a_removed_etcd_member_learns_of_its_removal_and_can_rejoin(stores: tuple[Store, Store]) -> None:
    one, two = stores
    one.remove_member("b")
    one.merge(two.copy())
    two.merge(one.copy())
    assert one.members() == two.members() == {}
    assert two.was_removed("b")
    assert not two.was_removed("unknown")
    one.add_member("b", "https://b:7443")
    two.merge(one.copy())
    assert two.members() == {"b": "https://b:7443"}
    assert not two.was_removed("b")


def test_a_server_sends_its_whole_state_only_after_a_write(stores: tuple[Store, Store]) -> None:
    one, two = stores
    revision = one.take_news(two.news_since(""))
    two.beat(beat("b"), is_first=False)
    assert "members" not in two.news_since(revision)
    assert one.take_news(two.news_since(revision)) == revision
    assert one.copy()["nodes"] == two.copy()["nodes"]
    two.add_member("c", "https://c:6443")
    one.take_news(two.news_since(revision))
    assert "c" in one.members()


def test_a_heartbeat_in_a_shared_file_reaches_the_other_server_and_wakes_no_watch(tmp_path):
    one, two = (Store(tmp_path / "database", shared=True) for _ in range(2))
    one.beat(beat("a"), is_first=True)
    assert names(two) == ["a"]
    writes = one.writes
    one.beat(beat("a"), is_first=False)
    assert [node["beats"] for _, node, _ in two.nodes(10.0)] == [2]
    assert one.writes == writes


def test_a_failed_change_of_a_shared_file_is_forgotten(tmp_path):
    store = Store(tmp_path / "database", shared=True)
    assert names(store) == []
    with suppress(KeyError), store.records() as records:
        records["half"] = {}
        del records["missing"]
    with store.records(read_only=True) as records:
        assert records == {}
