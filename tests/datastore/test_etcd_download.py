"""A snapshot that is taken from a real etcd."""

import asyncio
import hashlib
import os
import subprocess

import pytest

from kairos_sdk.datastore.etcd import download
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.ports import free_port

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


async def test_etcd_sends_a_snapshot_that_is_larger_than_the_window_of_http2(tmp_path):
    programs = (await asyncio.to_thread(fetch_kubernetes)).prefix / "bin"
    authority = new_authority("etcd")
    authority.save(tmp_path, "ca")
    issue(authority, "etcd", "etcd", ["127.0.0.1"]).save(tmp_path, "etcd")
    ca, certificate, key = credentials = [tmp_path / name for name in ("ca.crt", "etcd.crt", "etcd.key")]
    port = free_port()
    url = f"https://127.0.0.1:{port}"
    etcd = await asyncio.create_subprocess_exec(
        programs / "etcd",
        *(f"--data-dir={tmp_path}/data", f"--cert-file={certificate}", f"--key-file={key}"),
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}"),
        f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
    )
    value = os.urandom(500_000).hex().encode()
    try:
        options = (f"--endpoints={url}", f"--cacert={ca}", "--dial-timeout=60s", "--command-timeout=60s")
        subprocess.run([programs / "etcdctl", *options, "put", "large"], input=value, check=True)
        await download(credentials, tmp_path / "snapshot", port)
    finally:
        etcd.terminate()
        await etcd.wait()
    snapshot = (tmp_path / "snapshot").read_bytes()
    assert value in snapshot
    assert hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:]
