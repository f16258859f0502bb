"""The doctor names a machine that returns with a Kairos older than the minimum version."""

from dataclasses import replace

from kairos_app.health.old_machines import examine_old_machines
from kairos_core.model import Severity
from tests.health.test_summary import HEALTHY, NODES, VIEW, A, B, C, D


def findings(*alive):
    versions = {A: "0.8.0", B: "0.10.0", C: "0.7.0"}
    nodes = {peer: replace(node, version=versions.get(peer, "")) for peer, node in NODES.items()}
    return list(examine_old_machines(replace(HEALTHY, view=replace(VIEW, nodes=nodes, alive=frozenset(alive)))))


def test_an_old_machine_is_named_once_it_is_online():
    assert findings(A, B, D) == []
    [finding] = findings(A, B, C, D)
    assert (finding.code, finding.verdict) == ("kairos-too-old", Severity.WRONG)
    assert finding.message.startswith("Kairos on c is older than 0.8.0")
    assert "install Kairos 0.8.0" in finding.remedy
