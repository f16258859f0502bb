"""The API route that lists DNS names."""

from __future__ import annotations

from kairos_names.zone import RECORDS

from kairos_core import Member, PeerId
from kairos_testing.jobs import FakeJobHost
from kairos_testing.served import served_node


def test_the_api_lists_the_names_of_machines_and_records(tmp_path) -> None:
    host = FakeJobHost(tmp_path)
    host.others = [Member(PeerId(b"p" * 32), "pi", "kairos", "10.1.0.2")]
    host.stored[f"{RECORDS}shop"] = ["10.1.0.9"]
    with served_node(tmp_path) as node:
        node.control.job_host = lambda: host
        assert node.get("/api/v1/names") == [
            {"name": "pi.kairos", "kind": "machine", "answers": ["10.1.0.2"]},
            {"name": "shop.kairos", "kind": "record", "answers": ["10.1.0.9"]},
        ]
