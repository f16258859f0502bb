from pathlib import Path
from typing import Any

import pytest
import yaml
from kairos_net_kubevip import KubeVipSettings
from kairos_net_kubevip.manifests import RBAC_FILE, WORKLOAD_FILE, daemonset, environment, image_of, manifests_of

GOLDEN = Path(__file__).parent / "golden"
PLAIN = KubeVipSettings(eip="192.168.1.110")
STATIC = KubeVipSettings(eip="192.168.1.110", static_pod=True)
CONFIGURED = KubeVipSettings(
    eip="192.168.1.110,fd00::110",
    version="v1.1.0",
    config={"leaseDuration": 15, "enableLoadBalancer": True, "lbForwardingMethod": "masquerade"},
)
ONLY_RBAC = "kind: ClusterRole\nmetadata: {name: theirs}\n"
WHOLE = ONLY_RBAC + "---\nkind: DaemonSet\nmetadata: {name: theirs}\n"


@pytest.mark.parametrize(
    ("settings", "interface", "files"),
    [
        (PLAIN, "eth0", {RBAC_FILE: "rbac.yaml", WORKLOAD_FILE: "daemonset.yaml"}),
        (STATIC, "eth0", {WORKLOAD_FILE: "static-pod.yaml"}),
        (CONFIGURED, None, {RBAC_FILE: "rbac.yaml", WORKLOAD_FILE: "configured.yaml"}),
    ],
)
def test_the_manifests_match_the_golden_files(
    settings: KubeVipSettings, interface: str | None, files: dict[str, str]
) -> None:
    made = {manifest.name: manifest.content for manifest in manifests_of(settings, interface)}
    assert made == {name: (GOLDEN / golden).read_text() for name, golden in files.items()}


@pytest.mark.parametrize("settings", [PLAIN, STATIC, CONFIGURED])
def test_kube_vip_gets_the_api_server_port_as_a_string(settings: KubeVipSettings) -> None:
    manifest = manifests_of(settings, "eth0")[-1]
    assert manifest.content_for(6443) == manifest.content, "else an upgrade would restart kube-vip"
    assert manifest.content_for(7443) == manifest.content.replace("'6443'", "'7443'") != manifest.content


def test_a_string_that_kubernetes_would_read_as_a_number_is_quoted() -> None:
    assert "value: '12e34'\n" in manifests_of(PLAIN, "12e34")[-1].content


def test_a_configured_port_overrides_the_api_server_port_except_for_the_lease() -> None:
    manifest = manifests_of(KubeVipSettings(eip="192.168.1.110", config={"port": 8443}), "eth0")[-1]
    [container] = yaml.safe_load(manifest.content_for(7443))["spec"]["template"]["spec"]["containers"]
    found = {each["name"]: each.get("value") for each in container["env"]}
    assert found["port"] == "8443"
    assert (found["KUBERNETES_SERVICE_HOST"], found["KUBERNETES_SERVICE_PORT"]) == ("127.0.0.1", "7443")


BGP = {"enableBGP": True, "bgpConfig": {"as": 65001}, "bgpPeerConfig": {"address": "192.168.1.1", "as": 65000}}


def test_with_bgp_each_master_announces_the_address_without_leader_election() -> None:
    found = environment(KubeVipSettings(eip="10.9.9.9", config=BGP), "eth0")
    expected = {
        "vip_arp": "false",
        "vip_leaderelection": "false",
        "vip_interface": "lo",
        "bgp_enable": "true",
        "bgp_as": "65001",
        "bgp_peeraddress": "192.168.1.1",
    }
    assert {name: found.get(name) for name in expected} == expected


def variables(**config: Any) -> dict[str, Any]:
    """Return the environment variables of the container in a DaemonSet."""
    settings = KubeVipSettings(eip="10.9.9.9", config=config)
    spec = daemonset(settings, None)["spec"]["template"]["spec"]
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in spec["containers"][0]["env"]}


def test_with_bgp_each_master_has_its_own_router_id() -> None:
    assert variables(**BGP)["bgp_routerid"] == {"fieldRef": {"fieldPath": "status.hostIP"}}
    assert variables(**{**BGP, "bgpConfig": {"routerID": "192.168.1.7"}})["bgp_routerid"] == "192.168.1.7"
    assert "bgp_routerid" not in variables(**BGP, bgpRouterInterface="eth0")
    assert "bgp_routerid" not in variables(enableRoutingTable=True)


def test_with_bgp_configured_values_override_the_defaults() -> None:
    found = environment(
        KubeVipSettings(eip="10.9.9.9", interface="dummy0", config={**BGP, "enableLeaderElection": True}), "eth0"
    )
    assert (found["vip_interface"], found["vip_leaderelection"]) == ("dummy0", "true")


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({}, ["15", "10", "2"]),
        ({"leaseDuration": 30}, ["30", "10", "2"]),
        ({"leaseDuration": 5}, ["5", "3", "1"]),
        ({"renewDeadline": 2}, ["5", "2", "1"]),
    ],
)
def test_default_leader_election_timings_adapt_to_the_configured_ones(
    config: dict[str, int], expected: list[str]
) -> None:
    found = variables(**config)
    assert [found[name] for name in ("vip_leaseduration", "vip_renewdeadline", "vip_retryperiod")] == expected


def test_the_debounce_time_setting_becomes_a_kube_vip_command_line_flag() -> None:
    settings = KubeVipSettings(eip="10.9.9.9", config={"debounceTime": "300ms"})
    (container,) = daemonset(settings, None)["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["manager", "--debounceTime=300ms"]
    assert "debounce_time" not in variables(debounceTime="300ms")


def test_only_the_static_pod_manifest_has_the_static_pod_flag() -> None:
    assert [manifest.static_pod for manifest in manifests_of(PLAIN, "eth0")] == [False, False]
    assert [manifest.static_pod for manifest in manifests_of(STATIC, "eth0")] == [True]


def test_a_downloaded_rbac_manifest_replaces_only_the_built_in_rbac() -> None:
    rbac, workload = manifests_of(PLAIN, "eth0", ONLY_RBAC)
    assert rbac.content == ONLY_RBAC
    assert yaml.safe_load(workload.content)["kind"] == "DaemonSet"


def test_a_downloaded_manifest_that_runs_kube_vip_replaces_all_built_in_manifests() -> None:
    (only,) = manifests_of(PLAIN, "eth0", WHOLE)
    assert only.content == WHOLE


def test_a_downloaded_rbac_is_a_separate_manifest_from_the_static_pod() -> None:
    rbac, pod = manifests_of(STATIC, "eth0", ONLY_RBAC)
    assert (rbac.content, rbac.static_pod, pod.static_pod) == (ONLY_RBAC, False, True)


def test_the_vip_subnet_has_the_prefix_length_of_each_address_family() -> None:
    assert environment(PLAIN, None)["vip_subnet"] == "32"
    assert environment(KubeVipSettings(eip="fd00::110"), None)["vip_subnet"] == "128"
    assert environment(CONFIGURED, None)["vip_subnet"] == "32,128"


@pytest.mark.parametrize(("config", "path"), [({}, "/etc/engine.conf"), ({"k8sConfigFile": "/etc/own"}, "/etc/own")])
def test_a_static_pod_mounts_the_kubernetes_engines_kubeconfig_by_default(config: dict[str, str], path: str) -> None:
    (pod,) = manifests_of(KubeVipSettings(eip="192.168.1.110", static_pod=True, config=config), "eth0")
    document = yaml.safe_load(pod.content_for(6443, kubeconfig="/etc/engine.conf"))
    assert document["spec"]["volumes"][0]["hostPath"]["path"] == path


def test_an_image_name_with_a_tag_or_digest_is_not_changed() -> None:
    assert image_of("registry:5000/kube-vip", "v1") == "registry:5000/kube-vip:v1"
    assert image_of("registry:5000/kube-vip:mine", "v1") == "registry:5000/kube-vip:mine"
    assert image_of("kube-vip@sha256:00", "v1") == "kube-vip@sha256:00"


def test_a_password_in_a_manifest_is_not_shown_in_its_repr() -> None:
    settings = KubeVipSettings(eip="192.168.1.110", config={"bgpPeerConfig": {"password": "hunter2"}})
    made = manifests_of(settings, "eth0")
    assert any("hunter2" in manifest.content for manifest in made)
    assert "hunter2" not in repr(made)
