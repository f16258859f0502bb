"""Host names are converted to valid Kubernetes node names."""

import pytest

from kairos_core.cluster.joining.node_name import kubernetes_name, own_name
from kairos_core.cluster.view import NodeEntry, View
from kairos_core.model import PeerId

ME, OTHER = PeerId(bytes([1]) * 32), PeerId(bytes([2]) * 32)


@pytest.mark.parametrize(
    ("host_name", "name"),
    [
        ("rpi_node1", "rpi-node1"),
        ("Edge-7.example", "Edge-7.example"),
        ("_edge_", "edge"),
        ("küche 2", "k-che-2"),
        ("a..b.", "a.b"),
        ("\x1b[31m\n", "31m"),
        ("___", "node"),
        ("", "node"),
        ("x" * 62 + "_y", "x" * 62),
        (".".join(["x" * 63] * 5), ".".join(["x" * 63] * 3 + ["x" * 61])),
    ],
)
def test_a_host_name_is_converted_to_a_valid_node_name(host_name: str, name: str) -> None:
    assert kubernetes_name(host_name) == name
    assert kubernetes_name(name) == name


def test_host_names_that_convert_to_the_same_node_name_get_a_suffix() -> None:
    nodes = {ME: NodeEntry(ME, "rpi_1"), OTHER: NodeEntry(OTHER, "rpi-1")}
    assert own_name("rpi_1", View(ME, nodes=nodes)) == f"rpi-1-{ME.short.lower()}"
    assert own_name("rpi_1", View(ME, nodes={ME: nodes[ME]})) == "rpi-1"


@pytest.mark.parametrize(
    "hosts", [("Pi", "pi"), ("pi", "Pi"), ("PI", "Pi"), ("pi", "pi"), ("Pi_1", "pi-1"), ("pi.", "pi"), ("x" * 63,) * 2]
)
def test_host_names_that_kubernetes_treats_as_equal_give_distinct_valid_node_names(hosts: tuple[str, str]) -> None:
    nodes = {peer: NodeEntry(peer, host) for peer, host in zip((ME, OTHER), hosts, strict=True)}
    names = {own_name(node.name, View(peer, nodes=nodes)) for peer, node in nodes.items()}
    assert len(names) == 2
    assert all(name == kubernetes_name(name).lower() and len(name) <= 63 for name in names)


@pytest.mark.parametrize("holder", [NodeEntry(OTHER, "pi", node="pi"), NodeEntry(OTHER, "renamed", node="Pi")])
def test_a_new_machine_never_takes_a_node_name_that_is_in_use(holder: NodeEntry) -> None:
    assert own_name("pi", View(ME, nodes={OTHER: holder})) == f"pi-{ME.short.lower()}"


def test_kairos_bridge_does_not_affect_the_choice_of_a_node_name() -> None:
    assert own_name("Pi", View(OTHER, nodes={ME: NodeEntry(ME, "Pi", kind="operator")})) == "pi"
