"""The end of an upgrade on a master. tests/system/test_kubernetes_upgrade.py runs the real `kubeadm upgrade`."""

import pytest
from kairos_engine_kubeadm import upgrade
from kairos_engine_kubeadm.bootstrap import Bootstrap
from kairos_engine_kubeadm.membership import Membership
from kairos_engine_kubeadm.paths import HOME
from kairos_engine_kubeadm.settings import KubeadmSettings

from kairos_core import Disk

KUBECTL = """#!/bin/sh
case "$*" in
*kubeletVersion*) printf v1.34.3 ;;
*spec.nodeName=node-1*--output=name) printf '{pods}' ;;
*delete*) echo "$4" >>{deleted} ;;
*ready*) printf true ;;
esac
"""


@pytest.mark.parametrize(
    ("is_master", "pods", "expected"),
    [(True, "pod/kube-proxy-x", ["pod/kube-proxy-x"]), (True, "", []), (False, "pod/kube-proxy-x", [])],
)
async def test_only_a_master_restarts_its_kube_proxy_after_an_upgrade(tmp_path, monkeypatch, is_master, pods, expected):
    monkeypatch.setattr(upgrade, "STATIC_POD_RESTART", 0)
    disk, kubectl, deleted = Disk(HOME, tmp_path), tmp_path / "usr/bin/kubectl", tmp_path / "deleted"
    deleted.touch()
    kubectl.parent.mkdir(parents=True)
    kubectl.write_text(KUBECTL.format(pods=pods, deleted=deleted))
    kubectl.chmod(0o755)
    record = Membership(is_master=is_master, address="192.0.2.1", ca_hash="", secret="", revocations=0)
    Bootstrap(disk, KubeadmSettings()).save(record)
    await upgrade.KubeadmUpgrader(disk, KubeadmSettings(), lambda: "node-1").confirm("v1.34.3")
    assert deleted.read_text().split() == expected
