"""One master with a real k3s and its etcd: an encryption that is interrupted, and a backup that k3s could not take."""

import asyncio
import json
import re
from dataclasses import replace

import pytest

from kairos_testing.agents import Network, launch, until
from kairos_testing.k3s.flags import flags_in
from kairos_testing.kubernetes import K3sRelease, selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.deploy.effects_of_changes import SERVER, database_of, kubectl_on
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, logs_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1200),
]

KEY_FILE = f"{SERVER}/cred/encryption-config.json"
STATE_FILE = f"{SERVER}/cred/encryption-state.json"
PASSWORD = "only-in-the-secret"
RESTRICTIONS = "etcd-snapshot-restrictions"


async def output_of(machine, *words):
    return (await machine.run(*words, env=KEY, timeout=TIMEOUT)).stdout


def is_encrypting(master):
    return any(master.path("/var/lib/kairos/fleet").rglob("encrypting"))


async def kill_k3s_once_it_has_a_key(master):
    """k3s stores a new key at once, and then waits some seconds until the API server has read it."""
    async with asyncio.timeout(TIMEOUT):
        while not (master.path(KEY_FILE).exists() and "keys" in master.path(KEY_FILE).read_text()):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    await asyncio.sleep(0.2)
    await master.run("sh", "-c", "kill -KILL $(cut -d' ' -f1 /run/kairos/k3s.pid)")
    assert master.path(STATE_FILE).read_text().startswith("start-"), "k3s has finished before it was killed"
    assert is_encrypting(master)


async def check_encryption(master, key):
    async def is_finished():
        if is_encrypting(master):
            raise LabError("the encryption has not finished")

    await eventually(is_finished, TIMEOUT)
    assert master.path(KEY_FILE).read_text() == key
    assert PASSWORD.encode() not in database_of(master)
    status = await output_of(master, "k3s", "secrets-encrypt", "status")
    assert all(each in status for each in ("Enabled", "reencrypt_finished", "All hashes match")), status


async def test_an_interrupted_encryption_is_finished_and_a_backup_after_a_rotation_is_restored():
    release = await asyncio.to_thread(selected_distribution)
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    sections = replace(release, addons=()).sections(elects=False)
    sections["k3s"]["args"] += ["--cluster-init", "--disable=coredns"]
    if RESTRICTIONS in flags_in("server", release.version):
        sections["k3s"]["args"].append(f"--{RESTRICTIONS}=all")

    async with Lab(1, containers=True) as lab, logs_on_failure(lab):
        [master] = lab.machines
        await release.install(master)
        network = Network.new(1, operator=True)
        key_file = master.path(KEY["KAIROS_OPERATOR_KEY"])
        key_file.parent.mkdir(exist_ok=True)
        key_file.touch(0o600)
        key_file.write_text(network.operator_key)
        [agent] = await launch([master], network, sections=sections)
        await until([agent], are_ready, TIMEOUT, "Kubernetes is ready")
        kubectl = kubectl_on(master)
        await kubectl.run("create", "secret", "generic", "earlier", f"--from-literal=password={PASSWORD}")

        master.path("/run/change.yaml").write_text(json.dumps({"k3s": {"args": ["--secrets-encryption"]}}))
        await output_of(master, "kairos", "apply", "/run/change.yaml", "--yes", "--no-wait")
        await kill_k3s_once_it_has_a_key(master)
        key = master.path(KEY_FILE).read_text()
        await check_encryption(master, key)

        await output_of(master, "k3s", "token", "rotate", "--new-token=rotated-by-the-test")
        backup = re.search(r"Backup (\w+)", await output_of(master, "kairos", "backup", "create"))[1]
        assert not list(master.path(f"{SERVER}/db").glob("snapshots/*"))
        await kubectl.run("delete", "secret", "earlier")
        await output_of(master, "kairos", "restore", backup, "--yes")

        await check_encryption(master, key)  # the restored datastore has the files of the finished encryption
        assert "password" in (await kubectl.get("secret", "earlier"))["data"]
        assert master.path(f"{SERVER}/token").read_text().endswith(":rotated-by-the-test\n")
        await output_of(master, "k3s", "secrets-encrypt", "rotate-keys")
        assert master.path(KEY_FILE).read_text() != key
