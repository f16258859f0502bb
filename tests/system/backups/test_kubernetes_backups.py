"""Backups of real upstream Kubernetes whose Secrets are encrypted."""

import asyncio
import base64
import json
import os

import pytest
from kairos_fleet.backup import archive

from kairos_app.api.client import ApiClient
from kairos_core import PeerId
from kairos_testing.agents import CONFIG, SOCKET, Agent, Network, until
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

KEY_FILE, POLICY = "/etc/kubernetes/pki/encryption.yaml", "/etc/audit-policy/policy.yaml"
API_SERVER = {
    "extraArgs": [
        {"name": "encryption-provider-config", "value": KEY_FILE},
        {"name": "audit-policy-file", "value": "/policy/policy.yaml"},
        {"name": "audit-log-path", "value": "-"},
    ],
    "extraVolumes": [{"name": "policy", "hostPath": "/etc/audit-policy", "mountPath": "/policy", "readOnly": True}],
}


def encryption():
    keys = [{"name": "first", "secret": base64.b64encode(os.urandom(32)).decode()}]
    resources = [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}]}]
    return json.dumps(
        {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    )


def kubectl(agent, *words):
    return agent.machine.run("kubectl", "--kubeconfig=/etc/kubernetes/admin.conf", *words, timeout=TIMEOUT)


async def test_a_backup_with_encrypted_secrets_passes_its_test_and_restores_on_another_machine(forks, tmp_path):
    distribution, network = await asyncio.to_thread(fetch_kubernetes), Network.new(1, operator=True)
    async with Lab(forks=forks, containers=True) as lab:
        master, spare, bridge = [Agent(await lab.add(name)) for name in ("one", "two", "laptop")]
        laptop, settings = bridge.machine, distribution.settings()
        await asyncio.gather(distribution.install(master.machine), distribution.install(spare.machine))
        policy = json.dumps({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]})
        for path, content in ((KEY_FILE, encryption()), (POLICY, policy)):
            master.machine.path(path).parent.mkdir(parents=True, exist_ok=True)
            master.machine.path(path).write_text(content)
        special = settings | {"cluster": settings["cluster"] | {"apiServer": API_SERVER}}
        engine = {"engine": "kubeadm"}
        master.configure(network.cloud_config(sections={"kubeadm": special}, plugins=engine, role="master"))
        spare.configure(network.cloud_config(sections={"kubeadm": settings}, plugins=engine))
        bridge.configure(network.cloud_config())
        laptop.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
        bridge.process = await laptop.start("kairos", "bridge", "--config", CONFIG, env=KEY)
        await master.start()
        await until([master], lambda seen: seen[0]["me"]["role"], TIMEOUT, "a master")
        await spare.start()
        await until([master, spare], are_ready, TIMEOUT, "Kubernetes is ready")
        await kubectl(master, "create", "secret", "generic", "kept", "--from-literal=pin=5678")
        secrets = (await kubectl(master, "get", "secrets", "--all-namespaces", "--output=name")).stdout.split()
        created = json.loads(await eventually(lambda: kairos(laptop, "backup", "create", "--json"), TIMEOUT))
        assert "omitted" not in created

        result = json.loads(await kairos(laptop, "backup", "test", "--json"))
        assert (result["counts"]["secrets"], result["counts"]["nodes"]) == (len(secrets), 2)
        assert result["counts"]["deployments.apps"] == 1
        assert "last passed test" in await kairos(master.machine, "status", "--json")

        await kairos(laptop, "backup", "download", "--output", "/run/good.age")
        key, opened = (await kairos(laptop, "backup", "key", "/run/good.age")).strip(), tmp_path / "opened"
        manifest = archive.read(laptop.path("/run/good.age"), [key], opened)
        [key_file] = opened.glob("*encryption.yaml")
        recipient = PeerId.parse(ApiClient(f"unix://{master.machine.path(SOCKET)}").get("orders")["operator"])
        for change, words in (
            (lambda: key_file.write_text(encryption()), "cannot (decrypt|read) the [Ss]ecrets"),
            (key_file.unlink, f"the backup lacks {KEY_FILE}"),
        ):
            change()
            archive.pack(opened, laptop.path("/run/bad.age"), recipient.public_key, manifest)
            with pytest.raises(LabError, match=words):
                await kairos(laptop, "backup", "test", "/run/bad.age")
        assert not list(master.machine.path("/var/lib/kairos/fleet/restore").iterdir())
        assert (await master.machine.run("pgrep", "-c", "kube-apiserver")).stdout.strip() == "1"

        await master.machine.power_off()
        await until([bridge], lambda seen: not all(each["alive"] for each in seen[0]["machines"]), TIMEOUT, "a loss")
        with pytest.raises(LabError, match=f"needs the file {KEY_FILE}"):
            await kairos(laptop, "restore", "/run/bad.age", "--yes")
        await kairos(laptop, "restore", "/run/good.age", "--yes")
        assert (await kubectl(spare, "get", "secret", "kept", "--output=jsonpath={.data.pin}")).stdout == "NTY3OA=="
        assert spare.machine.path(POLICY).read_text() == policy
