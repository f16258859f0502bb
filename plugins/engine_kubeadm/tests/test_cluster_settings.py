"""Which keys belong to the cluster, and how a master inherits them."""

from kairos_engine_kubeadm import KubeadmSettings
from kairos_engine_kubeadm.engine import KubeadmEngine

from kairos_core import Join, Role, SecretStr
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_testing.plans import NETWORKS, plan_of

API_SERVER = {
    "extraArgs": [{"name": "oidc-client-secret", "value": "hunter2"}],
    "extraVolumes": [
        {"name": "policy", "hostPath": "/etc/audit.yaml", "readOnly": True},
        {"name": "log", "hostPath": "/var/log/audit"},
    ],
}
FIRST = KubeadmSettings(
    cluster={
        "apiServer": API_SERVER,
        "kubernetesVersion": "v1.33.1",
        "networking": {"podSubnet": "10.77.0.0/16", "serviceSubnet": "10.96.0.0/12"},
    },
    proxy={"mode": "iptables"},
    kubelet={"maxPods": 200},
)


def test_own_settings_leave_out_defaults_secrets_the_version_and_the_kubelet(tmp_path):
    own = {each.name: each for each in KubeadmEngine(FIRST, root=tmp_path).cluster_settings().own()}
    assert {name: each.files for name, each in own.items()} == {
        "kubeadm.cluster.apiServer.extraArgs": (),
        "kubeadm.cluster.apiServer.extraVolumes": ("/etc/audit.yaml",),
        "kubeadm.cluster.networking.podSubnet": (),
        "kubeadm.proxy.mode": (),
    }
    assert own["kubeadm.cluster.apiServer.extraArgs"].shown == '[{"name": "oidc-client-secret", "value": "***"}]'


def test_every_key_that_a_running_node_ignores_is_reported(tmp_path):
    values = {
        "kubeadm.cluster.apiServer.certSANs": ["api.example.com"],
        "kubeadm.proxy.mode": "ipvs",
        "kubeadm.pod_network": "none",
        "kubeadm.patches": "/etc/patches",
        "kubeadm.kubelet.maxPods": 200,
        "kubeadm.kubelet.registerWithTaints": [{"key": "a", "effect": "NoSchedule"}],
        "kubeadm.kubelet_args": ["--node-labels=a=b", "--v=2"],
        "kubeadm.pull_policy": "Never",
    }
    found = KubeadmEngine(root=tmp_path).cluster_settings().among(values)
    assert {each.name: (each.scope, each.role) for each in found} == {
        "kubeadm.cluster.apiServer.certSANs": (SettingScope.CREATION, Role.MASTER),
        "kubeadm.proxy.mode": (SettingScope.CREATION, Role.MASTER),
        "kubeadm.pod_network": (SettingScope.CREATION, None),
        "kubeadm.patches": (SettingScope.REGISTRATION, None),
        "kubeadm.kubelet.registerWithTaints": (SettingScope.REGISTRATION, None),
        "--node-labels": (SettingScope.REGISTRATION, None),
    }


def test_only_a_master_inherits_and_also_after_going_back_to_earlier_arguments(tmp_path):
    own, engine = KubeadmEngine(FIRST, root=tmp_path).cluster_settings().own(), KubeadmEngine(root=tmp_path)
    engine.cluster_settings().inherit({each.name: each.value for each in own})
    engine.use_arguments(engine.arguments())
    worker = plan_of(Role.WORKER, NETWORKS["vpn"], Join("https://10.1.0.8:6443", SecretStr("token")))
    assert "10.77.0.0/16" in engine.preview(plan_of(Role.MASTER, NETWORKS["vpn"])).inbound.networks
    assert "10.77.0.0/16" not in engine.preview(worker).inbound.networks
    assert engine.cluster_settings().own() == []


def test_files_in_arguments_are_named_by_their_path_on_the_machine(tmp_path):
    options = {
        "audit-policy-file": "/policy/audit.yaml",
        "audit-log-path": "/var/log/audit.log",
        "client-ca-file": "/etc/kubernetes/pki/ca.crt",
        "tls-sni-cert-key": "/etc/kubernetes/pki/a.crt,/etc/kubernetes/pki/a.key:example.com",
    }
    server = {
        "extraArgs": [{"name": name, "value": value} for name, value in options.items()],
        "extraVolumes": [{"name": "policy", "hostPath": "/srv/audit", "mountPath": "/policy", "pathType": "Directory"}],
    }
    own = KubeadmEngine(KubeadmSettings(cluster={"apiServer": server}), root=tmp_path).cluster_settings().own()
    keys = ["/etc/kubernetes/pki/a.crt", "/etc/kubernetes/pki/a.key"]
    assert [path for each in own for path in each.files] == ["/srv/audit/audit.yaml", *keys, "/srv/audit/"]
