"""Real Kubernetes clusters through restarts, power cuts, and changes of their masters."""

import asyncio
import base64
import itertools
import json
import re
import shutil
import signal
from contextlib import suppress

import pytest
import yaml

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes import Kubectl
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.volumes import claim_object
from tests.system.real_cluster import (
    ELASTIC_IP,
    KEY,
    NO_VPN,
    TIMEOUT,
    cluster_of,
    kairos,
)

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.timeout(2400)]

REVOKED = "Forbidden|Unauthorized|must be logged in"
"""kubectl's errors for a revoked token. The error is Forbidden while the API server still caches the token."""


@pytest.mark.thorough
async def test_a_cluster_survives_restarts_a_power_cut_and_the_loss_of_machines(forks):
    """One cluster serves all steps, since forming it takes most of the time."""
    async with cluster_of(forks, 4, elects=False) as cluster:
        [master], (first, second, third) = cluster.masters, cluster.workers
        await check_doctor_and_laptop(cluster)
        await check_colleague_access(cluster, await cluster.add_computer("colleague"))
        await check_traffic_to_the_outside(cluster, first)
        await check_agent_restart(cluster, master, first)
        data = await check_default_storage_class(cluster, first)
        await check_power_cut(cluster, first)
        await check_deleting_the_claim(cluster, first, data)
        await cluster.kubectl.run("create", "secret", "generic", "kept", "--from-literal=pin=5678")
        await eventually(lambda: kairos(cluster.laptop, "backup", "create"), TIMEOUT)
        await cluster.kubectl.run("create", "namespace", "after-the-backup")
        await check_revocation(cluster, second)
        await check_restore(cluster, third, first)
        await check_leave(cluster, first)
        assert await cluster.kubectl.nodes() == {third.name: True}


async def check_doctor_and_laptop(cluster):
    for agent in cluster.agents[:2]:
        assert "container runtime" in await kairos(agent.machine, "doctor")
    assert (await cluster.kubectl.run("config", "current-context")).strip() == "kairos"
    assert sorted(await cluster.kubectl.nodes()) == sorted(agent.name for agent in cluster.agents)
    for agent in cluster.agents:
        await cluster.laptop.run("ping", "-n", "-c1", "-w20", (await agent.status())["me"]["address"])


async def check_colleague_access(cluster, computer):
    """A colleague without Kairos follows the printed advice, and has only the given role until it is revoked."""
    admin = cluster.laptop

    async def issue(options):
        command = f"cd /run; kairos get-kubeconfig --user alice {options} >alice.yaml"
        advice = (await admin.run("sh", "-c", command, env=KEY, timeout=TIMEOUT)).stderr
        assert admin.path("/run/alice.yaml").stat().st_mode & 0o777 == 0o600
        return Kubectl.with_kubeconfig(computer, admin.path("/run/alice.yaml").read_text()), advice

    async def follow(advice):
        [command] = [line for line in advice.splitlines() if line.startswith("  kairos ")]
        await admin.run("sh", "-c", f"cd /run; {command}", env=KEY, timeout=TIMEOUT)

    async def expect_refusal(kubectl, reason, *arguments):
        with pytest.raises(LabError, match=reason):
            await kubectl.run(*arguments)

    viewer, advice = await issue("--role view --ttl 30d")
    await follow(advice)
    # For the line DNS, wg-quick needs resolvconf, which the lab lacks.
    [line] = re.findall("DNS = .*", guest := admin.path("/run/alice.conf").read_text())
    computer.path("/run/alice.conf").write_text(guest.replace(line, ""))
    computer.path("/etc/resolv.conf").write_text(f"nameserver {line.split()[-1]}\n")
    await computer.run("wg-quick", "up", "/run/alice.conf", timeout=TIMEOUT)
    pod = (await eventually(lambda: viewer.get("pods"), TIMEOUT))["items"][0]["metadata"]["name"]
    await cluster.kubectl.run("create", "secret", "generic", "private", "--from-literal=pin=1")
    await expect_refusal(viewer, "Forbidden", "delete", "pod", pod)
    await expect_refusal(viewer, "Forbidden", "get", "secret", "private")

    editor, _ = await issue("--role edit --namespace default")
    await eventually(lambda: editor.run("delete", "secret", "private"), 30)
    await expect_refusal(viewer, REVOKED, "get", "pods")
    [listed] = json.loads(await kairos(admin, "access", "list", "-o", "json"))
    assert (listed["user"], listed["role"], listed["namespaces"]) == ("alice", "edit", ["default"])
    await expect_refusal(editor, "forbidden", "create", "token", listed["service_account"], "-n", "kairos-access")

    advice = await kairos(admin, "access", "revoke", "alice")
    await expect_refusal(editor, REVOKED, "get", "pods")
    await follow(advice)
    await computer.run("wg-quick", "down", "/run/alice.conf", timeout=TIMEOUT)


async def check_traffic_to_the_outside(cluster, node):
    """The laptop has no route to pods, so it can only answer packets that have the node's address."""
    await eventually(lambda: cluster.in_pod(node, f"ping -c 1 -W 2 {cluster.laptop.ipv4}"), 30)
    await node.machine.run("sh", "-ec", "nft delete table ip kairos_kubeadm_pods; ip route flush proto 76")
    await eventually(lambda: cluster.in_pod(node, f"ping -c 1 -W 2 {cluster.laptop.ipv4}"), 30)
    await cluster.until_working()


async def check_agent_restart(cluster, source, target):
    """Pods lose no packet and no container restarts, whether an agent is stopped or killed."""
    before, address = await cluster.containers(), (await cluster.workload.pods())[target.name].address
    await cluster.in_pod(source, f"ping -i 0.2 {address} >/www/ping 2>&1 &")
    await source.stop(signal.SIGTERM)
    await target.stop(signal.SIGKILL)
    await asyncio.gather(source.start(), target.start())
    await cluster.until_working()
    replies = [
        line
        for line in (await cluster.in_pod(source, "killall -INT ping; sleep 1; cat /www/ping")).splitlines()
        if "seq=" in line
    ]
    numbers = sorted(int(line.partition("seq=")[2].split()[0]) for line in replies)
    assert len(numbers) > 5
    assert numbers == list(range(len(numbers)))
    assert await cluster.containers() == before


async def check_default_storage_class(cluster, node):
    """A claim without a class gets a directory, to which a pod writes without being root. Return the directory."""
    container = {"name": "notes", "image": BUSYBOX, "imagePullPolicy": "Never"}
    container |= {
        "command": ["sh", "-c", "id -u >/data/user"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    spec = {
        "containers": [container],
        "nodeSelector": {"kubernetes.io/hostname": node.name},
        "restartPolicy": "Never",
        "securityContext": {"runAsUser": 1000},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "notes"}}],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "notes"}, "spec": spec}
    await cluster.kubectl.apply(claim_object("notes"), pod)
    await cluster.kubectl.run(
        "wait", "pod/notes", "--for=jsonpath={.status.phase}=Succeeded", f"--timeout={TIMEOUT}s", timeout=2 * TIMEOUT
    )
    await cluster.kubectl.run("delete", "pod", "notes", timeout=TIMEOUT)
    [volume] = (await cluster.kubectl.get("persistentvolumes"))["items"]
    return volume["spec"]["local"]["path"]


async def check_deleting_the_claim(cluster, node, directory):
    assert node.machine.path(f"{directory}/user").read_text() == "1000\n"
    await cluster.kubectl.run("delete", "pvc", "notes", timeout=TIMEOUT)

    async def has_no_volume():
        if (await cluster.kubectl.get("persistentvolumes"))["items"]:
            raise LabError(await cluster.kubectl.run("describe", "persistentvolumes"))

    await eventually(has_no_volume, TIMEOUT)
    assert not node.machine.path(directory).exists()


async def check_power_cut(cluster, worker):
    async def identity():
        me, node = (await worker.status())["me"], await cluster.kubectl.get("node", worker.name)
        return me["peer"], me["address"], me["role"], node["metadata"]["uid"]

    before = await identity()
    await worker.machine.power_off()
    await worker.machine.power_on()
    await worker.start()
    await cluster.until_working()
    assert await identity() == before


async def check_leave(cluster, node):
    assert "This machine has left the network." in await kairos(node.machine, "leave")
    assert node.name not in await cluster.kubectl.nodes()
    for name in ("/etc/kubernetes", "/etc/cni/net.d", "/var/lib/kubelet", "/var/lib/etcd"):
        assert [path for path in node.machine.path(name).rglob("*") if path.is_file()] == []
    shown = await node.machine.run("sh", "-c", "ip address; ip route; nft list tables; ps -e -o args")
    for leftover in (
        "cni0",
        "169.254.64.43",
        "proto 76",
        " kairos_",
        " kube-proxy",
        "--config=/var/lib/kubelet",
        "httpd",
    ):
        assert leftover not in shown.stdout


async def check_revocation(cluster, stolen):
    """A machine that ignores its revocation keeps neither its Secrets nor a working join token."""
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "bank"}, "stringData": {"pin": "1234"}}
    container = {"name": "till", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sleep", "9999"]}
    spec = {"nodeName": stolen.name, "containers": [container | {"envFrom": [{"secretRef": {"name": "bank"}}]}]}
    await cluster.kubectl.apply(secret, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "till"}, "spec": spec})
    # The credentials are tried on the master, where no firewall or VPN blocks them.
    master = cluster.masters[0].machine
    shutil.copy(
        stolen.machine.path("/var/lib/kubelet/pki") / newest_certificate(stolen), master.path("/run/stolen.pem")
    )
    options = ("--server=https://127.0.0.1:6443", "--certificate-authority=/etc/kubernetes/pki/ca.crt")
    as_kubelet = Kubectl(
        master,
        "/dev/null",
        ("kubectl", *options, "--client-certificate=/run/stolen.pem", "--client-key=/run/stolen.pem"),
    )
    read = await eventually(lambda: as_kubelet.get("secret", "bank"), 30)
    assert base64.b64decode(read["data"]["pin"]) == b"1234"
    join = yaml.safe_load(stolen.machine.path("/var/lib/kairos/engine_kubeadm/kubeadm.yaml").read_text())
    token_id = join["discovery"]["bootstrapToken"]["token"].partition(".")[0]
    tokens = ("-n", "kube-system", "secrets", "--field-selector=type=bootstrap.kubernetes.io/token")
    assert token_id in str(await cluster.kubectl.get(*tokens))

    await stolen.stop()
    report = await kairos(cluster.laptop, "revoke", stolen.name, "--yes")

    async def is_out():
        if "drained and deleted" not in await kairos(cluster.laptop, "revoke", stolen.name, "--yes"):
            raise LabError("the node is still there")

    async def has_no_token():
        if f"bootstrap-token-{token_id}" in str(await cluster.kubectl.get(*tokens)):
            raise LabError("its join token is still there")

    if "drained and deleted" not in report:  # the command waits for a master only for a short time
        await eventually(is_out, TIMEOUT)
    with pytest.raises(LabError, match="Forbidden"):
        await as_kubelet.get("secret", "bank")
    assert "default/bank" in await kairos(cluster.laptop, "ledger", "get", "farewells")
    await eventually(has_no_token, TIMEOUT)


async def processes(agent):
    """Return the process id of the workload's server on a machine, which changes if its container restarts."""
    return (await agent.machine.run("pgrep", "-x", "httpd")).stdout.split()


async def check_restore(cluster, target, worker):
    """One command replaces a destroyed master. The backup is older than the revocation, and has the revoked Node."""
    [master], uid, running = cluster.masters, await cluster.uid(), await processes(worker)
    newest = json.loads(await kairos(cluster.laptop, "backup", "list", "--json"))
    await master.machine.power_off()
    await asyncio.to_thread(shutil.rmtree, master.machine.directory / "disk")
    await kairos(cluster.laptop, "restore", newest[0]["id"], "--to", target.name, "--yes")
    await cluster.connect()
    assert await cluster.uid() == uid
    assert base64.b64decode((await cluster.kubectl.get("secret", "kept"))["data"]["pin"]) == b"5678"
    assert "after-the-backup" not in await cluster.kubectl.run("get", "namespaces")

    async def has_only_members():
        if (nodes := await cluster.kubectl.nodes()) != {target.name: True, worker.name: True}:
            raise LabError(f"the nodes are {nodes}")

    await eventually(has_only_members, TIMEOUT)
    await cluster.until_working([target, worker])
    assert await processes(worker) == running


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_a_cluster_survives_moving_its_master_adding_masters_and_losing_one(forks):
    async with cluster_of(forks, 3) as cluster:
        [old], (target, worker) = cluster.masters, cluster.workers
        uid, running, written = await cluster.uid(), await processes(worker), set()
        moving = asyncio.create_task(kairos(cluster.laptop, "cluster", "move-master", target.name, "--yes"))
        for name in map("written-{}".format, itertools.count()):
            if moving.done():
                break
            with suppress(LabError):
                await cluster.kubectl.run("create", "configmap", name, "--request-timeout=3s")
                written.add(name)
            await asyncio.sleep(0.1)
        await moving
        await cluster.connect()
        assert written
        assert written <= {each["metadata"]["name"] for each in (await cluster.kubectl.get("configmaps"))["items"]}
        await until([old], lambda seen: seen[0]["me"]["role"] == "worker", TIMEOUT, "the old master is a worker")
        await cluster.until_working()
        assert await processes(worker) == running
        assert "kube-apiserver" not in (await old.machine.run("ps", "-e", "-o", "comm")).stdout

        grow = await cluster.laptop.run(
            "kairos", "cluster", "grow", "--masters", "3", "--yes", env=KEY, timeout=TIMEOUT
        )
        assert "failed" not in grow.stderr
        await cluster.connect()
        assert await cluster.etcd_members(target) == sorted(agent.name for agent in cluster.agents)
        await target.machine.power_off()
        await eventually(lambda: cluster.workload.add_service("new"), TIMEOUT)
        assert await cluster.uid() == uid


def newest_certificate(agent):
    return agent.machine.path("/var/lib/kubelet/pki/kubelet-client-current.pem").readlink().name


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_three_masters_survive_a_power_cut_data_loss_and_one_master_leaving(forks):
    async with cluster_of(forks, 4, masters=3) as cluster:
        [worker] = cluster.workers
        namespace = (await cluster.kubectl.get("namespace", "kube-system"))["metadata"]["uid"]
        used = worker.machine.path("/run/kairos/kubeadm-api-server").read_text().partition(":")[0]
        others = {agent: (await agent.status())["me"]["address"] != used for agent in cluster.masters}
        first, second, third = sorted(others, key=others.get)  # the one that the worker uses comes first
        assert not others[first]

        await first.machine.power_off()
        address = await eventually(lambda: cluster.workload.add_service("new"), TIMEOUT)

        async def answers():
            if await cluster.workload.fetch(worker.name, address) is None:
                raise LabError("the new Service does not answer")

        await eventually(answers, TIMEOUT)

        await first.machine.power_on()
        shutil.rmtree(first.machine.path("/var/lib/etcd/member"))
        await first.start()
        await cluster.until_working()
        on_first = Kubectl(first.machine, "/etc/kubernetes/admin.conf")
        assert (await on_first.get("namespace", "kube-system"))["metadata"]["uid"] == namespace
        assert await cluster.etcd_members(first) == sorted(agent.name for agent in cluster.masters)
        await eventually(lambda: cluster.kubectl.run("logs", "-n", "kube-system", f"etcd-{first.name}"), TIMEOUT)

        await kairos(cluster.laptop, "role", "spare", worker.name)
        await check_leave(cluster, third)
        rest = [first, second, worker]
        await until([worker], lambda seen: seen[0]["me"]["role"] == "master/ha", TIMEOUT, "the spare becomes a master")
        await cluster.until_working(rest)
        assert await cluster.etcd_members(first) == sorted(agent.name for agent in rest)


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_node_remove_takes_an_online_worker_and_an_offline_master_out_of_kubernetes_and_etcd(forks):
    async with cluster_of(forks, 4, masters=3) as cluster:
        (lost, *masters), [worker] = cluster.masters, cluster.workers
        names = sorted(agent.name for agent in masters)

        async def has_only_the_remaining_masters():
            if (nodes := sorted(await cluster.kubectl.nodes())) != names:
                raise LabError(f"the nodes are {nodes}")
            assert await cluster.etcd_members(masters[0]) == names

        await kairos(cluster.laptop, "node", "remove", worker.name, "--yes")
        assert worker.name not in await cluster.kubectl.nodes()
        await lost.machine.power_off()
        # While etcd elects a leader, no master is ready, and the command advises waiting.
        await eventually(lambda: cluster.workload.add_service("new"), TIMEOUT)
        await until(
            [*masters, Agent(cluster.laptop)],
            lambda seen: all("the other 2 are ready" in each["verdict"]["message"] for each in seen),
            TIMEOUT,
            "two ready masters",
        )
        await kairos(cluster.laptop, "node", "remove", lost.name, "--yes")
        await eventually(has_only_the_remaining_masters, 30)

        await lost.machine.power_on()
        await lost.start()
        await eventually(lambda: kairos(lost.machine, "join"), TIMEOUT)  # fails until the machine has left
        await cluster.until_working([*masters, lost])


@pytest.mark.thorough
async def test_a_cluster_forms_on_the_lan_under_systemd_and_returns_after_a_reboot(forks):
    async with cluster_of(forks, 2, systemd=True, p2p=NO_VPN) as cluster:
        [master], [worker] = cluster.masters, cluster.workers
        assert f"https://{master.machine.ipv4}:6443" in await cluster.kubectl.run("config", "view")
        await check_doctor_and_laptop(cluster)
        await check_traffic_to_the_outside(cluster, worker)
        await master.machine.reboot()
        await cluster.until_working()
        await check_leave(cluster, worker)
        assert not list(worker.machine.path("/etc/systemd/system").glob("kubelet.service*/*"))


@pytest.mark.thorough
async def test_clients_reach_a_cluster_at_its_elastic_ip(forks):
    async with cluster_of(forks, 2, p2p=NO_VPN, kubevip={"eip": ELASTIC_IP}) as cluster:
        assert f"https://{ELASTIC_IP}:6443" in await cluster.kubectl.run("config", "view")
        assert "kube-vip" in await cluster.kubectl.run("get", "daemonsets", "-n", "kube-system")
