"""The files that kubeadm, the kubelet and this engine share."""

from kairos_sdk.service.definition import Home

HOME = Home(state="/var/lib/kairos/engine_kubeadm", settings="/etc/kairos-kubeadm")

ADMIN_KUBECONFIG = "/etc/kubernetes/admin.conf"
KUBELET_KUBECONFIG = "/etc/kubernetes/kubelet.conf"
BOOTSTRAP_KUBECONFIG = "/etc/kubernetes/bootstrap-kubelet.conf"
STATIC_PODS = "/etc/kubernetes/manifests"
UPGRADE_COPIES = "/etc/kubernetes/tmp"
PKI = "/etc/kubernetes/pki"
CA_CERTIFICATE = f"{PKI}/ca.crt"
ETCD_CLIENT = tuple(f"{PKI}/etcd/{name}" for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"))

KUBELET = "/var/lib/kubelet"
KUBELET_CONFIG = "/var/lib/kubelet/config.yaml"
KUBELET_FLAGS = "/var/lib/kubelet/kubeadm-flags.env"
KUBELET_INSTANCE_CONFIG = "/var/lib/kubelet/instance-config.yaml"
KUBELET_CERTIFICATE = "/var/lib/kubelet/pki/kubelet-client-current.pem"

KUBELET_DROP_INS = f"{HOME.settings}/kubelet.d"
KUBELET_KEYS = f"{HOME.state}/kubelet-keys.json"
"""The keys of `kubeadm.kubelet` that kubeadm may have put into the kubelet's config.yaml. See `kubelet_config.py`."""

KUBEADM_CONFIG = f"{HOME.state}/kubeadm.yaml"
UPGRADE_CONFIG = f"{HOME.state}/upgrade.yaml"
KUBEADM_LOG = f"{HOME.state}/kubeadm.log"

JOINED_SERVER = "/run/kairos/kubeadm-joined-server"
"""On a worker, the master in the last engine plan."""

ETCD_EXPECTED = f"{HOME.state}/etcd-expected"
"""Exists while this machine is a master that must have etcd data. See `kubelet.py`."""
