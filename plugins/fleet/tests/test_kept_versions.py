"""The note about a version of Kubernetes that another tool has installed."""

import pytest
from kairos_fleet.definition.differences import kept_versions
from kairos_fleet.inventory.versions import Machine
from kairos_fleet.rollout.order import Order


@pytest.mark.parametrize(
    ("installed", "expected", "ordered", "count"),
    [
        ("v1.34.10", "v1.34.9", "v1.34.9", 1),
        ("v1.34.1+k0s.1", "v1.34.1+k0s.0", None, 1),
        ("v1.34.10", "v1.34.9", "v1.34.10", 0),
        ("v1.34.9", "v1.34.9", "v1.34.1", 0),
        ("v1.34.1", "v1.34.9", None, 0),
        ("v1.34.10", "", None, 0),
        ("v1.34.10; reboot", "v1.34.9", None, 0),
    ],
)
def test_only_a_newer_version_that_was_not_ordered_is_noted(installed, expected, ordered, count):
    machines = [Machine(name, "0.5.0", installed, expected_kubernetes=expected) for name in ("node-1", "node-2")]
    order = ordered and Order(kind="kubernetes", id="1", title="", time=1, batches=(), target={"version": ordered})
    commands = [each.commands for each in kept_versions(machines, order)]
    assert commands == [(f"kairos upgrade kubernetes {installed}",)] * count
