"""Applies changes that take more than a restart to a real k3s with three masters, and checks them from outside.

Each function takes `apply`, which adds flags to those of the masters and returns the command's output.
"""

import base64
import secrets

from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.kubernetes.workload import Workload
from kairos_testing.lab import LabError

SERVER = "/var/lib/rancher/k3s/server"
PLAIN_SECRET = b"k8s\x00\n\x0c\n\x02v1\x12\x06Secret"
"""How the API server begins a Secret that it stores without encryption."""


def kubectl_on(master):
    return Kubectl(master, "/etc/rancher/k3s/k3s.yaml", ("k3s", "kubectl"))


def database_of(master):
    return master.path(f"{SERVER}/db/etcd/member/snap/db").read_bytes()


async def check_late_encryption(apply, masters):
    """All masters get one key, each can read an earlier Secret, and no database has any Secret in clear text."""
    password = secrets.token_hex(16)
    await kubectl_on(masters[0]).run("create", "secret", "generic", "earlier", f"--from-literal=password={password}")

    async def is_in_clear_text():
        if not all(password.encode() in data and PLAIN_SECRET in data for data in map(database_of, masters)):
            raise LabError("the Secret is not in the bytes of all databases, so its absence would prove nothing")

    await eventually(is_in_clear_text, 60)

    assert "take a backup" in await apply("--secrets-encryption")

    assert len({each.path(f"{SERVER}/cred/encryption-config.json").read_bytes() for each in masters}) == 1
    for master in masters:
        data = database_of(master)
        found = (data.count(password.encode()), data.count(PLAIN_SECRET), b"k8s:enc:aescbc:" in data)
        assert found == (0, 0, True), master.name
        secret = await kubectl_on(master).get("secret", "earlier")
        assert base64.b64decode(secret["data"]["password"]).decode() == password
    status = (await masters[0].run("k3s", "secrets-encrypt", "status")).stdout
    assert all(each in status for each in ("Enabled", "reencrypt_finished", "All hashes match")), status


async def check_new_backend(apply, nodes):
    """Pods that ran with vxlan reach each other with host-gw, and vxlan's device is gone. The first is a master."""
    workload = Workload(kubectl_on(nodes[0]), dns=False)
    names = [each["metadata"]["name"] for each in (await workload.kubectl.get("nodes"))["items"]]
    assert len(names) == len(nodes)
    await workload.deploy()
    await workload.until_answering(names, 240)
    assert all("flannel.1" in each for each in [await links_of(node) for node in nodes])

    await apply("--flannel-backend=host-gw")

    for node in nodes:
        assert "flannel.1" not in await links_of(node), node.name
    await workload.until_answering(names, 60)
    for item in (await workload.kubectl.get("nodes"))["items"]:
        assert item["metadata"]["annotations"]["flannel.alpha.coreos.com/backend-type"] == "host-gw"


async def links_of(node):
    return (await node.run("ip", "-brief", "link")).stdout
