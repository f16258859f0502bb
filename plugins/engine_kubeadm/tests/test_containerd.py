"""The checks of containerd's settings, on what `containerd config dump` prints."""

from pathlib import Path

import pytest
from kairos_engine_kubeadm.pod_network import CNI_PLUGINS
from kairos_engine_kubeadm.preflight import examine
from kairos_engine_kubeadm.settings import KubeadmSettings

CRI_1, CRI_2 = 'plugins."io.containerd.grpc.v1.cri"', 'plugins."io.containerd.cri.v1.runtime"'
SYSTEMD = f"[{CRI_1}.containerd.runtimes.runc.options]\nSystemdCgroup = true\n"
USUAL = f'[{CRI_1}.cni]\nbin_dir = "/opt/cni/bin"\n'


@pytest.mark.parametrize(
    ("dump", "kubelet", "advice"),
    [
        (USUAL + SYSTEMD, {}, None),
        (USUAL, {"cgroupDriver": "cgroupfs"}, None),
        (f'[{CRI_2}.cni]\nbin_dir = ""\nbin_dirs = ["/opt/cni/bin"]', {}, None),
        ("not TOML", {}, None),
        (USUAL, {}, "SystemdCgroup = true"),
        (USUAL.replace("/opt/cni/bin", "/usr/lib/cni") + SYSTEMD, {}, 'bin_dir = "/opt/cni/bin"'),
        ('disabled_plugins = ["cri"]', {}, "disabled_plugins"),
    ],
    ids=range(7),
)
def test_settings_that_break_pods_are_reported(tmp_path: Path, dump: str, kubelet: dict, advice: str | None) -> None:
    for name in ("run/containerd/containerd.sock", "usr/bin/containerd", *(f"opt/cni/bin/{n}" for n in CNI_PLUGINS)):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch(0o755)
    (tmp_path / "usr/bin/containerd").write_text(f"#!/bin/sh\ncat <<'END'\n{dump}\nEND\n")
    found = [each for each in examine(tmp_path, KubeadmSettings(kubelet=kubelet), []) if each.check == "containerd"]
    assert [advice in each.remedy for each in found] == ([True] if advice else [])


def test_missing_iptables_is_a_note_about_host_ports(tmp_path):
    def notes():
        return [each.remedy for each in examine(tmp_path, KubeadmSettings(), []) if each.check == "host ports"]

    assert notes() == ["install the package iptables"]
    (tmp_path / "usr/sbin").mkdir(parents=True)
    (tmp_path / "usr/sbin/iptables").touch(0o755)
    assert notes() == []
