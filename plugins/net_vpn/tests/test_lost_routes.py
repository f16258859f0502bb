"""The plan of a removal names the routes that go with a machine."""

from types import SimpleNamespace

import pytest
from kairos_net_vpn import lost_routes


@pytest.fixture
def plan(monkeypatch):
    def describe(entries, approved=()):
        book = SimpleNamespace(get=lambda *_: SimpleNamespace(body={"routes": approved}))
        monkeypatch.setattr(lost_routes.Signer, "find", lambda *_: SimpleNamespace(book=book))
        return "\n".join(lost_routes.describe_routes(SimpleNamespace(get=lambda *_: entries), "old"))

    return describe


def test_only_the_routes_that_no_other_node_advertises_are_named(plan):
    entries = {"old": {"routes": ["10.5.0.0/24", "10.6.0.0/24"]}, "other": {"routes": ["10.6.0.0/24"]}}
    assert "networks: 10.5.0.0/24. " in plan(entries)
    assert not plan({"old": {"routes": ["10.6.0.0/24"]}, "other": entries["other"]})


def test_the_approval_names_the_routes_of_a_machine_whose_entry_has_expired(plan):
    text = plan({}, approved=["10.5.0.0/24"])
    assert "networks: 10.5.0.0/24. " in text
    assert "kairos vpn approve-routes NODE 10.5.0.0/24" in text


def test_an_exit_node_is_named_and_malformed_entries_are_ignored(plan):
    assert plan({"old": {"exit": True, "routes": ["0.0.0.0/0", 5]}, "other": "text"}).startswith("It is an exit node.")
