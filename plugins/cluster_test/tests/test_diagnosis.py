"""Which pairs and addresses are tested, and where a failure is located."""

import pytest
from kairos_cluster_test.diagnosis import Probe, diagnose, partners_of
from kairos_cluster_test.report import Check, Report
from kairos_cluster_test.survey import Node, Survey, _read_node, valid_addresses


def report_of(nodes, is_broken):
    probes = [Probe(check, node) for check in (Check.SERVICE, Check.DNS) for node in nodes]
    for node, partners in partners_of(nodes).items():
        probes += [Probe(check, node, partner) for check in (Check.NETWORK, Check.MTU) for partner in partners]
        probes += [Probe(Check.INGRESS, node, f"{network}-{node}") for network in ("lan", "vpn")]
    report = Report(nodes, {})
    diagnose({probe: not is_broken(probe) for probe in probes}, report)
    return report


@pytest.mark.parametrize("count", [*range(1, 10), 100, 1001])
def test_pairs_are_mutual_and_grow_linearly_and_a_small_cluster_has_them_all(count):
    partners = partners_of([f"node-{number}" for number in range(count)])
    for node, others in partners.items():
        assert len(others) == count - 1 if count <= 7 else 5 <= len(others) <= 6
        assert all(node in partners[other] and other != node for other in others)


@pytest.mark.parametrize(
    ("is_broken", "check", "nodes", "advice"),
    [
        (lambda probe: {probe.node, probe.target} == {"a", "c"}, "network", "ac", "firewall"),
        (lambda probe: probe.target == "b", "network", "b", "kairos doctor b"),
        (lambda probe: probe == (Check.MTU, "d", "a"), "mtu", "ad", "p2p.vpn.mtu"),
        (lambda probe: probe.check is Check.MTU, "mtu", "abcd", "p2p.vpn.mtu"),
        (lambda probe: probe.check is Check.DNS, "dns", "abcd", "CoreDNS"),
        (lambda probe: probe == Probe(Check.DNS, "c"), "dns", "c", "UDP port 53"),
        (lambda probe: probe == Probe(Check.SERVICE, "c"), "service", "c", "kube-proxy"),
        (lambda probe: probe.target == "lan-b", "ingress", "b", "kairos restart --reboot b"),
        (lambda probe: probe.check is Check.INGRESS, "ingress", "abcd", "ingress controller"),
    ],
)
def test_one_fault_is_one_failure_with_its_nodes(is_broken, check, nodes, advice):
    [failure] = report_of("abcd", is_broken).failures
    assert (failure.check, failure.nodes) == (check, list(nodes))
    assert advice in failure.remedy


def test_the_other_failures_of_an_isolated_node_point_to_the_network():
    first, *others = report_of("abc", lambda probe: "b" in (probe.node, probe.target)).failures
    assert (first.check, first.nodes) == ("network", ["b"])
    assert [each.remedy for each in others] == ["Fix the network between the nodes first"] * 3


def test_the_table_of_a_large_cluster_has_only_the_failing_nodes_and_text_is_escaped():
    report = report_of([f"n{number}" for number in range(100)], lambda probe: False)
    report.fail(Check.POD, ["n7"], "\x1b[2J\n", "wait")
    _, row, rest, _, failure, *_ = report.to_text().splitlines()
    assert row.split()[:3] == ["n7", "FAILED", "ok"]
    assert rest == "Nodes without a failure: 99"
    assert failure == r"POD failed on n7: \x1b[2J\n"


def test_the_ingress_is_expected_on_a_lan_address_only_behind_a_host_port():
    nodes = {"a": Node(addresses=["vpn-a", "lan-a"], has_host_port=True), "b": Node(addresses=["vpn-b", "lan-b"])}
    survey = Survey(nodes=nodes, skipped={})
    assert survey.ingress_addresses([]) == {"a": ["vpn-a", "lan-a"], "b": []}
    assert survey.ingress_addresses(["vpn-b"]) == {"a": ["vpn-a", "lan-a"], "b": ["vpn-b"]}
    assert survey.ingress_addresses(["elastic"]) == {"a": ["elastic"], "b": ["elastic"]}


def test_only_ip_addresses_are_taken_from_other_machines():
    assert valid_addresses(["192.0.2.7", "$(id)", "fd00::1%$(id)", "fe80::1", "127.0.0.1", 7, None]) == ["192.0.2.7"]


DEFAULT = "docker.io/library/busybox:1.37"
OF_K3S = "docker.io/rancher/mirrored-library-busybox:1.37.0"


@pytest.mark.parametrize(
    ("images", "chosen"),
    [
        ([[OF_K3S], [OF_K3S, DEFAULT]], OF_K3S),
        ([[OF_K3S, DEFAULT]], DEFAULT),
        ([["docker.io/rancher/library-busybox:1.32.1"], []], "docker.io/rancher/library-busybox:1.32.1"),
        ([["registry.example/busybox:1.37", "docker.io/library/busybox:1.28", f"{OF_K3S} --privileged"]], DEFAULT),
        ([None], DEFAULT),
    ],
)
def test_the_pods_use_a_public_busybox_that_the_nodes_have(images, chosen):
    ready = [{"type": "Ready", "status": "True"}]
    items = [
        {"metadata": {"name": "a"}, "status": {"conditions": ready, "images": [{"names": each}]}} for each in images
    ]
    nodes = {str(number): _read_node(item, {}, ()) for number, item in enumerate(items)}
    assert Survey(nodes=nodes, skipped={}).choose_image(DEFAULT) == chosen
