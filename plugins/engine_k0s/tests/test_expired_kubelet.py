"""k0s gets a new certificate for its kubelet only without kubelet.conf, and a worker only with a token."""

import time
from types import SimpleNamespace

import pytest
from kairos_engine_k0s import certificates
from kairos_engine_k0s.launch import HOME, TOKEN, Launch

from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk


@pytest.mark.parametrize(
    ("days", "token", "has_joined", "expected"),
    [(-1, "t", True, True), (1, "t", True, False), (-1, "", True, False), (-1, "t", False, False)],
)
def test_a_worker_joins_again_if_its_certificate_has_expired(
    tmp_path, monkeypatch, *, days, token, has_joined, expected
):
    disk, found = Disk(HOME, tmp_path), [SimpleNamespace(not_after=time.time() + days * 86400)]
    monkeypatch.setattr(certificates, "read_certificates", lambda *_: found)
    launch = Launch("k0sworker", ("worker",), {}, token=File(TOKEN, token) if token else None)
    if has_joined:
        disk.write(File(f"{launch.data_directory}/kubelet.conf", ""))
    assert certificates.is_kubelet_locked_out(disk, launch) is expected
