"""A kubelet whose certificate has expired gets a bootstrap token, and only for as long as it needs it."""

import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

from kairos_engine_kubeadm import certificates, paths
from kairos_engine_kubeadm.certificates import KubeletCredentials

from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk


async def test_the_kubelet_is_restarted_once_for_each_token_and_the_token_is_removed_afterwards(tmp_path, monkeypatch):
    certificate, disk, supervisor = SimpleNamespace(not_after=1), Disk(paths.HOME, tmp_path), AsyncMock()
    monkeypatch.setattr(certificates, "read_certificates", lambda *_: [certificate])
    disk.write(File(paths.KUBELET_KUBECONFIG, "clusters: [{cluster: {server: 'https://localhost:6443'}}]"))
    credentials, file = KubeletCredentials(disk, supervisor), disk.path(paths.BOOTSTRAP_KUBECONFIG)
    for token in ("old", "old", "new"):
        await credentials.converge(token)
    assert supervisor.restart.await_count == 2
    assert load_yaml(file.read_text())["users"][0]["user"] == {"token": "new"}
    assert not file.stat().st_mode & 0o077
    certificate.not_after = time.time() + 1000
    await credentials.converge("new")
    assert (file.exists(), supervisor.restart.await_count) == (False, 2)
