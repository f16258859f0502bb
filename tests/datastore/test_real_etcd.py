"""Snapshots of a real etcd, restored with etcd's own tool."""

import asyncio
import json
import subprocess
from contextlib import asynccontextmanager

import pytest

from kairos_core import EngineError
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.stored_objects import SYSTEM_NAMESPACE
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.ports import free_port

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


@asynccontextmanager
async def running_etcd(programs, data):
    """Run an etcd on loopback, and yield a function that runs etcdctl against it."""
    url, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}")
    process = await asyncio.create_subprocess_exec(programs / "etcd", f"--data-dir={data}", *flags)

    def etcdctl(*words):
        options = (f"--endpoints={url}", "--dial-timeout=60s", "--command-timeout=60s")
        return subprocess.run([programs / "etcdctl", *options, *words], capture_output=True, text=True, check=False)

    try:
        yield etcdctl
    finally:
        process.terminate()
        await process.wait()


async def take_snapshot(data, directory):
    async with SnapshotFiles.create(directory, "etcd") as files:
        await files.add_database(data / "member/snap/db")
        return await files.finish("kubeadm", "v1.34.3", "edge-7")


async def test_a_restored_etcd_has_the_same_keys_and_rejects_old_revisions(tmp_path):
    programs = (await asyncio.to_thread(fetch_kubernetes)).prefix / "bin"
    async with running_etcd(programs, tmp_path / "old") as etcdctl:
        etcdctl("put", SYSTEM_NAMESPACE, json.dumps({"metadata": {"uid": "uid-1"}})).check_returncode()
        for number in range(12):  # enough for branch pages and overflow pages
            etcdctl("put", f"/registry/{number}", "x" * 3000 * number).check_returncode()
        with pytest.raises(EngineError, match="etcd is still running"):
            await take_snapshot(tmp_path / "old", tmp_path / "snapshot")
        before = json.loads(etcdctl("get", "--prefix", "/", "--write-out=json").stdout)
    snapshot = await take_snapshot(tmp_path / "old", tmp_path / "snapshot")
    assert snapshot.cluster_uid == "uid-1"

    await (await SnapshotFiles.verified(tmp_path / "snapshot", snapshot)).export_data(tmp_path / "copy")
    etcdctl("snapshot", "restore", tmp_path / "copy", f"--data-dir={tmp_path}/new").check_returncode()
    async with running_etcd(programs, tmp_path / "new") as etcdctl:
        etcdctl("put", "later", "1").check_returncode()
        after = json.loads(etcdctl("get", "--prefix", "/", "--write-out=json").stdout)
        assert after["kvs"] == before["kvs"]
        assert after["header"]["revision"] > before["header"]["revision"] + 1_000_000
        assert "compacted" in etcdctl("get", "later", f"--rev={before['header']['revision']}").stderr
