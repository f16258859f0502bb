"""The decisions of the fake ServiceLB. tests/system/lab/test_service_lb.py runs it on Kubernetes."""

from kairos_testing.kubernetes.service_lb import addresses_of, daemon_set


def service(name="db", **spec):
    ports = [{"port": 5432, "protocol": "TCP", "nodePort": 30001}]
    metadata = {"name": name, "namespace": "team", "uid": "0123456789abcdef"}
    return {"metadata": metadata, "spec": {"clusterIP": "10.96.0.7", "ports": ports, **spec}}


def node(name, **addresses):
    status = {"addresses": [{"type": kind, "address": address} for kind, address in addresses.items()]}
    return {"kind": "Node", "metadata": {"name": name}, "status": status}


def pod(owner, node_name, ready="True"):
    metadata = {"namespace": "kube-system", **daemon_set(owner)["spec"]["template"]["metadata"]}
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return {"kind": "Pod", "metadata": metadata, "spec": {"nodeName": node_name}, "status": status}


NODES = [node("a", InternalIP="10.1.0.1"), node("b", InternalIP="10.1.0.2")]


def test_the_host_ports_have_no_host_address():
    [container] = daemon_set(service())["spec"]["template"]["spec"]["containers"]
    assert container["ports"] == [{"hostPort": 5432, "containerPort": 5432, "protocol": "TCP"}]


def test_a_long_name_is_shortened_to_fit_a_label():
    assert daemon_set(service())["metadata"]["name"] == "svclb-db-01234567"
    assert daemon_set(service("a" * 47 + "-long"))["metadata"]["name"] == f"svclb-{'a' * 47}-01234567"


def test_only_nodes_with_a_ready_pod_of_this_service_are_listed():
    pods = [pod(service(), "a"), pod(service(), "b", ready="False"), pod(service("other"), "b")]
    assert addresses_of(service(), [*NODES, *pods]) == ["10.1.0.1"]
    assert addresses_of(service(), NODES) == []


def test_one_external_address_hides_all_internal_ones():
    nodes = [node("a", InternalIP="10.1.0.1", ExternalIP="192.0.2.1"), NODES[1]]
    assert addresses_of(service(), [*nodes, pod(service(), "a"), pod(service(), "b")]) == ["192.0.2.1"]


def test_the_local_policy_lists_only_nodes_with_a_ready_endpoint():
    local = service(externalTrafficPolicy="Local")
    endpoints = [{"nodeName": name, "conditions": {"ready": name == "b"}} for name in "ab"]
    metadata = {"namespace": "team", "labels": {"kubernetes.io/service-name": "db"}}
    endpoint_slice = {"kind": "EndpointSlice", "metadata": metadata, "endpoints": endpoints}
    assert addresses_of(local, [*NODES, pod(local, "a"), pod(local, "b"), endpoint_slice]) == ["10.1.0.2"]
