"""Restores with the kine and etcd of current k3s, k0s and kubeadm releases, under a real API server.

The programs come from the PATH, with their version in the name: `kine-v0.14.16`, `etcd-v3.6.14`, `etcdutl-v3.6.14`.
"""

import asyncio
import json
import os
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from kairos_sdk.datastore.bolt import BoltFile
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.stored_objects import MASTER_LEASES, protobuf_field
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

STORE, OLD, NEW = "http://127.0.0.1:2379", "10.1.0.7", "10.1.0.8"


def program(name):
    """Return a program from the PATH whose name begins with `name`. Without one, the test fails."""
    found = [path for place in os.get_exec_path() for path in sorted(Path(place).glob(f"{name}*"))]
    assert found, f"no program {name}* is on the PATH. Add it, or leave these tests out: -k 'not current_datastores'"
    return str(found[0])


class Master:
    """A datastore and an API server on a machine of the lab."""

    def __init__(self, machine, programs, directory):
        self.machine, self.programs, self.directory = machine, programs, directory
        authority = new_authority("server")
        authority.save(directory, "ca")
        issue(authority, "api", "api", ["127.0.0.1"]).save(directory, "api")
        (directory / "tokens").write_text("secret,admin,1,system:masters\n")
        self.processes = []

    @asynccontextmanager
    async def running(self, store, address):
        """Run both until the API is ready. Afterwards the API server is killed, which leaves its lease behind."""
        files = self.directory
        datastore = await self.machine.start(*store, log=f"store-{address}")
        api = await self.machine.start(
            f"{self.programs}/kube-apiserver",
            *(f"--etcd-servers={STORE}", f"--advertise-address={address}", "--bind-address=127.0.0.1"),
            *(f"--tls-cert-file={files}/api.crt", f"--tls-private-key-file={files}/api.key"),
            *(f"--service-account-key-file={files}/ca.crt", f"--service-account-signing-key-file={files}/ca.key"),
            *("--service-account-issuer=test", f"--token-auth-file={files}/tokens", "--event-ttl=10s"),
            "--service-cluster-ip-range=10.43.0.0/16",
            log=f"api-{address}",
        )
        self.processes = [datastore, api]
        await self.until(lambda found: address in found, "get", "endpoints", "kubernetes", "-o", "json")
        await self.until(lambda found: found == "ok", "get", "--raw=/readyz")
        yield datastore
        await api.kill()
        await datastore.kill(signal.SIGTERM)

    async def kubectl(self, *words, check=True):
        flags = ("--server=https://127.0.0.1:6443", f"--certificate-authority={self.directory}/ca.crt")
        command = (f"{self.programs}/kubectl", *flags, "--token=secret", f"--cache-dir={self.directory}/cache", *words)
        return (await self.machine.run(*command, check=check, env={"KUBECONFIG": "/dev/null"}, timeout=120)).stdout

    async def until(self, holds, *words):
        for _ in range(180):
            if holds(await self.kubectl(*words, check=False)):
                return
            if not all(process.is_running for process in self.processes):
                break
            await asyncio.sleep(1)
        pytest.fail("\n".join([f"kubectl {' '.join(words)}", *(each.last_lines() for each in self.processes)]))

    async def create_event(self, name):
        event = {"apiVersion": "v1", "kind": "Event", "metadata": {"name": name}, "involvedObject": {"kind": "Node"}}
        (self.directory / "event.json").write_text(json.dumps(event))
        await self.kubectl("create", "--raw=/api/v1/namespaces/default/events", f"-f={self.directory}/event.json")


def store_command(name, data):
    if name.startswith("kine"):
        data.mkdir(exist_ok=True)
        endpoint = f"sqlite://{data}/state.db?_journal=WAL&cache=shared&_busy_timeout=30000&_txlock=immediate"
        return program(name), f"--endpoint={endpoint}", "--listen-address=127.0.0.1:2379", "--metrics-bind-address=0"
    return program(name), f"--data-dir={data}", f"--listen-client-urls={STORE}", f"--advertise-client-urls={STORE}"


def has_master_lease(database):
    if database.name != "etcd.db":
        return MASTER_LEASES.encode() in database.read_bytes()
    with database.open("rb") as file:
        keys = [protobuf_field(entry.value, 1) for entry in BoltFile(file).entries(b"key")]
    return any(key.startswith(MASTER_LEASES.encode()) for key in keys)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        *((name, name) for name in ("kine-v0.13.17", "kine-v0.14.16", "kine-v0.16")),
        *((name, name) for name in ("etcd-v3.5", "etcd-v3.6", "etcd-v3.7")),
        ("etcd-v3.5", "etcd-v3.6"),
        ("etcd-v3.6", "etcd-v3.7"),
    ],
)
async def test_a_restored_cluster_has_its_objects_one_endpoint_and_keys_that_expire(tmp_path, old, new):
    kind = "sqlite" if old.startswith("kine") else "etcd"
    before, after = store_command(old, tmp_path / "old"), store_command(new, tmp_path / "new")
    programs = (await asyncio.to_thread(fetch_kubernetes)).prefix / "bin"
    async with Lab(1) as lab:
        master = Master(lab.machines[0], programs, tmp_path)
        async with master.running(before, OLD):
            await master.kubectl("create", "secret", "generic", "pin", "--from-literal=pin=1234")
            await master.create_event("before")
            revision = json.loads(await master.kubectl("get", "--raw=/api/v1/secrets"))["metadata"]["resourceVersion"]
        async with SnapshotFiles.create(tmp_path / "snapshot", kind) as files:
            await files.add_database(tmp_path / "old" / ("state.db" if kind == "sqlite" else "member/snap/db"))
            snapshot = await files.finish("k3s", "v1.34.3+k3s1", "old")
        assert has_master_lease(tmp_path / f"snapshot/{kind}.db")

        copy = tmp_path / ("new/state.db" if kind == "sqlite" else "etcd.db")
        await (await SnapshotFiles.verified(tmp_path / "snapshot", snapshot)).export_data(copy)
        if kind == "etcd":
            assert not has_master_lease(copy)
            tool = program(new.replace("etcd", "etcdutl"))
            await master.machine.run(tool, "snapshot", "status", str(copy), timeout=120)  # checks the whole tree
            await master.machine.run(tool, "snapshot", "restore", str(copy), f"--data-dir={tmp_path}/new", timeout=120)

        async with master.running(after, NEW) as datastore:
            addresses = "jsonpath={.subsets[*].addresses[*].ip}"
            assert await master.kubectl("get", "endpoints", "kubernetes", "-o", addresses) == NEW
            secrets = json.loads(await master.kubectl("get", "--raw=/api/v1/secrets"))
            assert [each["data"] for each in secrets["items"]] == [{"pin": "MTIzNA=="}]
            assert int(secrets["metadata"]["resourceVersion"]) > int(revision) + 1_000_000
            await master.create_event("after")
            await master.until(lambda found: '"items":[]' in found, "get", "--raw=/api/v1/namespaces/default/events")
            assert "required revision has been compacted" not in datastore.last_lines(10_000)
