"""The settings, and the configuration that kubeadm gets."""

from dataclasses import replace

import pytest
import yaml
from kairos_engine_kubeadm import KubeadmSettings
from kairos_engine_kubeadm.configuration import init_config, join_config
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import Join, Role
from kairos_core.config import parse_config
from kairos_core.config.cidr_overlap import overlap_warnings
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network
from kairos_testing.plans import NETWORKS, plan_of

FIRST = plan_of(Role.CLUSTER_INIT, NETWORKS["eip"])
SECRETS = JoinSecrets.of_plan(FIRST)


def test_user_settings_are_merged_into_the_kubeadm_configuration():
    cluster = {"apiServer": {"certSANs": ["k8s.example"]}, "networking": {"dnsDomain": "edge.local"}}
    settings = KubeadmSettings(cluster=cluster, proxy={"mode": "iptables"})
    _, merged, _, proxy = yaml.safe_load_all(init_config(FIRST, settings, SECRETS, "v1.34.3"))
    assert merged["networking"] == {"podSubnet": "10.244.0.0/16", "dnsDomain": "edge.local"}
    assert {"127.0.0.1", "192.168.1.110", "k8s.example"} < set(merged["apiServer"]["certSANs"])
    assert proxy["mode"] == "iptables"


def test_a_workers_join_configuration_has_the_ca_hash_but_no_certificate_key():
    token = replace(SECRETS, ca_hash="c" * 64).worker_token(0)
    plan = plan_of(Role.WORKER, NETWORKS["vpn"], Join("https://10.1.0.8:6443", token))
    join = yaml.safe_load(join_config(plan, KubeadmSettings(), JoinSecrets.of_plan(plan)))
    assert join["discovery"]["bootstrapToken"]["caCertHashes"] == [f"sha256:{'c' * 64}"]
    assert "controlPlane" not in join


@pytest.mark.parametrize(
    ("cluster", "message"),
    [
        ({"controlPlaneEndpoint": "k8s.example"}, "set kubevip.eip"),
        ({"etcd": {"external": {}}}, "not supported"),
        ({"networking": {"podSubnet": "10.244.0.0/16,fd00::/56"}}, "cluster.networking.podSubnet must be one IPv4"),
        ({"networking": {"serviceSubnet": "what"}}, "cluster.networking.serviceSubnet must be one IPv4"),
    ],
)
def test_settings_that_cannot_work_are_refused(cluster, message):
    with pytest.raises(ValueError, match=message):
        KubeadmSettings(cluster=cluster)


def test_the_error_for_overlapping_vpn_and_pod_ranges_names_the_setting():
    text = Network.new(1).cloud_config(plugins={"engine": "kubeadm"}, vpn={"subnet": "10.244.7.0/24"})
    [warning] = overlap_warnings(parse_config([("kairos.yaml", text)], load_plugins().sections()))
    assert "which kubeadm uses for pods" in warning
    assert "networking.podSubnet in kubeadm.cluster" in warning


@pytest.mark.parametrize(
    ("given", "addresses"), [({}, ["0.0.0.0/0", "::/0"]), ({"nodePortAddresses": ["primary"]}, ["primary"])]
)
def test_node_ports_are_open_on_all_addresses_unless_the_user_limits_them(given, addresses):
    *_, proxy = yaml.safe_load_all(init_config(FIRST, KubeadmSettings(proxy=given), SECRETS, "v1.34.3"))
    assert proxy["nodePortAddresses"] == addresses
