"""Tests of the kubeadm engine without Kubernetes.

tests/system/kubernetes/test_kubernetes.py tests it with real Kubernetes.
"""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

import pytest
from kairos_engine_kubeadm import KubeadmSettings, paths, reconciler
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_engine_kubeadm.kubelet import wanted_service
from kairos_engine_kubeadm.pod_network import PodSubnet, parse_node
from kairos_engine_kubeadm.programs import failure_reason
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import Attachment, EngineError, Join, Manifest, Role, SecretStr, Severity
from kairos_sdk.service.definition import Service
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.systemd import Systemd
from kairos_testing.plans import CLUSTER_TOKEN, NETWORKS, plan_of
from kairos_testing.records import LeftoverMachine, check_damaged_record, check_log, check_no_service
from kairos_testing.supervisors import FakeSupervisor

MASTER = plan_of(Role.MASTER, NETWORKS["vpn"])


@pytest.fixture
def left(tmp_path):
    return LeftoverMachine(KubeadmEngine, paths.HOME, tmp_path)


async def test_a_new_process_reads_the_engine_status_from_disk(left):
    await check_no_service(left)
    await check_damaged_record(left)


async def test_the_kubelets_log_is_shown_without_bootstrap_tokens(left):
    await check_log(left, Service("kubelet", (), {}), {"token abcdef.0123456789abcdef expired": "token … expired"})


@pytest.mark.parametrize(
    ("plan", "message"),
    [
        (MASTER, "kubeadm is not installed"),
        (replace(MASTER, datastore=SecretStr("mysql://db")), "external database"),
        (replace(MASTER, attachment=Attachment(node_ip="fd00::7")), "no IPv4 address"),
        (plan_of(Role.WORKER, NETWORKS["vpn"], Join("https://10.1.0.8:6443", SecretStr("K10::x"))), "not for kubeadm"),
    ],
)
async def test_applying_an_invalid_kubernetes_configuration_changes_nothing(left, plan, message):
    with pytest.raises(EngineError, match=message):
        await left.engine().apply(plan)
    assert list(left.root.iterdir()) == []


def test_doctor_lists_every_missing_requirement(left):
    wrong = {each.check: each for each in left.engine().examine([MASTER]) if each.verdict is Severity.WRONG}
    assert wrong["kubeadm"].message == "not installed: kubeadm, kubelet, kubectl, ip, nft"
    assert wrong["container runtime"].remedy
    assert wrong["CNI plugins"].remedy


def test_the_kairos_plan_command_shows_files_and_ports_but_no_secrets(left):
    preview = left.engine().preview(plan_of(Role.MASTER, NETWORKS["vpn+eip"]))
    assert preview.inbound.ports == ("6443/tcp", "2379-2380/tcp", "10250/tcp")
    assert "kubevip.yaml" in repr(preview)
    assert CLUSTER_TOKEN not in repr(preview)


async def test_the_static_pod_directory_exists_on_a_node_without_static_pods(tmp_path, monkeypatch):
    monkeypatch.setattr(reconciler, "require", lambda name, _: name)
    disk, secrets = Disk(paths.HOME, tmp_path), JoinSecrets.of_plan(MASTER)
    await reconciler.Reconciler(MASTER, secrets, KubeadmSettings(), disk, FakeSupervisor()).converge_kubelet()
    assert list(disk.path(paths.STATIC_PODS).iterdir()) == []


def test_a_static_pod_uses_the_kubeconfig_that_kubeadm_writes():
    pod = Manifest("kubevip.yaml", "", static_pod=True, template=f"path: {Manifest.KUBECONFIG}")
    plan = replace(MASTER, attachment=replace(MASTER.attachment, manifests=(pod,)))
    [file] = wanted_service(plan, KubeadmSettings(), Systemd(), "kubelet").read_later
    assert (file.path, file.content) == ("/etc/kubernetes/manifests/kubevip.yaml", "path: /etc/kubernetes/admin.conf")


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (
            "error: error execution phase preflight: [preflight] Some fatal errors occurred:\n"
            "\t[ERROR NumCPU]: too few CPUs\n\t[ERROR Port-6443]: Port 6443 is in use\nTo see the stack trace, run…",
            "too few CPUs [NumCPU]; Port 6443 is in use [Port-6443]",
        ),
        ("[init] …\nerror: error execution phase check-etcd: no leader\nTo see the stack…", "check-etcd: no leader"),
        ("error execution phase check-etcd: no leader\nTo see the stack trace…", "check-etcd: no leader"),
        ("", "no output"),
    ],
)
def test_the_failure_reason_is_extracted_from_kubeadms_output(output, reason):
    assert failure_reason(output) == reason


@pytest.mark.parametrize(("reported", "gateway"), [("10.1.0.8", IPv4Address("10.1.0.8")), ("1.2.3.4 dev lo", None)])
def test_only_a_valid_node_address_is_used_as_a_pod_route_gateway(reported, gateway):
    addresses = [{"type": "InternalIP", "address": "fd00::8"}, {"type": "InternalIP", "address": reported}]
    node = {"spec": {"podCIDR": "10.244.1.0/24"}, "status": {"addresses": addresses}}
    assert parse_node(node) == PodSubnet(IPv4Network("10.244.1.0/24"), gateway)
