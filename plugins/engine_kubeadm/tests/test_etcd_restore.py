"""The program that restores a snapshot of etcd."""

import pytest
from kairos_engine_kubeadm.etcd_restore import restore_tool


@pytest.mark.parametrize(
    ("image", "snapshot", "tool"),
    [
        ("mirror.example:5000/etcd:3.6.4-0", (3, 5, 0), "etcdutl"),
        ("mirror.example/etcd:v3.7.1@sha256:0a", (3, 6, 0), "etcdutl"),
        ("mirror.example/etcd:3.5.21-0", (3, 5, 0), "etcdctl"),
        ("mirror.example:5000/etcd:latest", (3, 6, 0), "etcdutl"),
        ("etcd@sha256:0a", (3, 5, 0), "etcdctl"),
    ],
)
def test_the_restore_uses_a_program_that_the_image_has(image, snapshot, tool):
    assert restore_tool(image, snapshot) == tool
