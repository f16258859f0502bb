"""One `kairos deploy` repairs a cluster of real Kubernetes after a worker has lost its disk."""

import asyncio
import json

import pytest
import yaml

from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab.sshd import add_user, start_sshd
from kairos_testing.ssh_site import erase

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1500)]


async def reinstall(site, machine, distribution) -> None:
    """Destroy a machine's disk, and prepare the blank machine for a deployment."""
    await erase(machine)
    await machine.run("sh", "-c", "rm -rf /opt/kairos /usr/local/bin/kairos /usr/local/bin/k3s")  # in the overlay
    await add_user(machine, "pi", 4242, site.file(".ssh/id_ed25519.pub").read_text())
    machine.path("/etc/sudoers").write_text("root ALL=(ALL) ALL\npi ALL=(ALL) NOPASSWD: ALL\n")
    await site.sh(f"ssh-keygen -R {machine.ipv4}")
    host_key = await start_sshd(machine)
    with site.file(".ssh/known_hosts").open("a") as known_hosts:
        known_hosts.write(host_key)
    await distribution.install(machine)
    machine.path("/etc/kairos/lab.yaml").write_text(yaml.safe_dump({"kubeadm": distribution.settings()}))


async def test_one_deploy_gives_a_reinstalled_worker_its_old_node_and_leaves_no_trace_of_the_dead_one(site) -> None:
    async def read(command: str):
        return json.loads((await site.sh(command)).stdout)

    distribution = await asyncio.to_thread(fetch_kubernetes)
    await site.deploy_cluster(real=True, distribution=distribution)
    [dead] = [each for each in (await read("kairos status --json"))["machines"] if each["role"] == "worker"]
    name = dead["name"]
    await site.sh(f"kubectl label node {name} disk=ssd && kubectl taint node {name} gpu=yes:NoSchedule")
    await reinstall(site, next(each for each in site.machines if each.name == name), distribution)

    assert f"replacing the offline {name}" in (await site.sh("kairos deploy pi@10.0.0.11 pi@10.0.0.12 --yes")).stdout

    nodes = {each["metadata"]["name"]: each for each in (await read("kubectl get nodes -o json"))["items"]}
    assert sorted(nodes) == ["node-1", "node-2"]
    assert nodes[name]["metadata"]["labels"]["disk"] == "ssd"
    assert {"key": "gpu", "value": "yes", "effect": "NoSchedule"} in nodes[name]["spec"]["taints"]
    assert "unschedulable" not in nodes[name]["spec"]
    assert {"type": "InternalIP", "address": dead["address"]} in nodes[name]["status"]["addresses"]
    await site.sh(f"kubectl wait --for=condition=Ready node/{name}")

    await eventually(lambda: site.sh("kairos status | grep 'all 2 machines are ready'"), 60)
    await eventually(lambda: site.sh(f"kairos logs {name} && kairos restart {name} --dry-run"), 60)
    curl = "curl --silent --fail --max-time 3 --unix-socket $XDG_RUNTIME_DIR/kairos/*/api.sock http://localhost/api/v1"
    stream = (await site.sh(f"{curl}/overview", check=False)).stdout  # endless, so curl times out
    dashboard = json.loads(stream.partition("data: ")[2].partition("\n")[0])
    del dashboard["history"]  # it records that the dead machine has left
    rollouts = await read(f"{curl}/rollouts")
    assert list(rollouts.pop("successors")) == [dead["peer"]]  # so that settings for that machine follow its name
    for document in (await read("kairos status --json"), dashboard, rollouts):
        shown = json.dumps(document).lower()
        assert name in shown
        assert dead["peer"][-8:].lower() not in shown
