"""`kairos deploy --adopt` and `--hand-back` on a real k3s, which its own installer has set up."""

import asyncio
import json
import os
import re
import shlex
import shutil
import sys
from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from secrets import token_hex

import pytest
import yaml

from kairos_testing.kubernetes import K3sRelease
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import LabError
from kairos_testing.volumes import fetch_restic
from tests.system.deploy.own_k3s import sh
from tests.system.engines import older_and_selected

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(3000),
]

INSTALLER = "KAIROS_TEST_K3S_INSTALLER"
DATA = "/var/lib/rancher/k3s"
NODE_PORT = 30080
KINDS = (
    "nodes,namespaces,persistentvolumes,persistentvolumeclaims,storageclasses,deployments,daemonsets,pods,services,"
    "configmaps,secrets,serviceaccounts,clusterroles,clusterrolebindings,customresourcedefinitions"
)

_PROBE = """\
import socket, sys, time

host, port, request = sys.argv[1], int(sys.argv[2]), sys.argv[3]
while True:
    try:
        with socket.create_connection((host, port), 5) as plain:
            connection = plain
            if port == 6443:
                import ssl
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                context.load_cert_chain("/var/lib/client.pem")
                connection = context.wrap_socket(plain)
            connection.sendall(f"GET {request} HTTP/1.0\\r\\n\\r\\n".encode())
            is_good = b" 200 " in connection.recv(100)
    except OSError:
        is_good = False
    print(time.monotonic(), int(is_good), flush=True)
    time.sleep(0.2)
"""


def with_installer(release):
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    if not os.environ.get(INSTALLER):
        pytest.skip(f"not run: it needs k3s' install.sh. Name that file in {INSTALLER}")
    return release


def with_storage(release):
    if "local-storage" not in with_installer(release).available_addons:
        pytest.skip("not run: it needs a release of k3s with the images of local-storage")
    return release


def flags_of(release, section):
    return release.sections(installs=False)[section]["args"]


async def give_files(machine, release):
    """Put k3s and its images where its manual has them for a machine without internet."""
    await machine.run("install", "-m755", str(release.program), "/usr/local/bin/k3s")
    await release.add_images(machine, "kairos-testing", release.images)
    for archive in release.directory.glob("k3s-airgap-images-*"):
        await asyncio.to_thread(shutil.copy, archive, machine.path(f"{DATA}/agent/images"))


async def run_installer(machine, *words, **variables):
    machine.path("/var/lib/install.sh").write_text(Path(os.environ[INSTALLER]).read_text())
    # Without its own download, the installer does not notice a new binary.
    environment = {"INSTALL_K3S_SKIP_DOWNLOAD": "true", "INSTALL_K3S_FORCE_RESTART": "true", **variables}
    await machine.run("sh", "/var/lib/install.sh", *words, env=environment, timeout=600)


async def owners_kubectl(site, server, release):
    """Return a kubectl on the laptop, with a kubeconfig that was copied before the adoption."""
    await asyncio.to_thread(shutil.copy, release.kubectl_program, site.file("bin/kubectl"))  # the laptop hides /root
    text = server.path("/etc/rancher/k3s/k3s.yaml").read_text().replace("127.0.0.1", server.ipv4)
    keys = [server.path(f"{DATA}/server/tls/client-admin.{end}").read_text() for end in ("crt", "key")]
    site.laptop.path("/var/lib/client.pem").write_text("".join(keys))
    return Kubectl.with_kubeconfig(site.laptop, text, (f"{site.home}/bin/kubectl",))


async def start_shop(site, kubectl, node):
    """Run a web server whose page is on a volume."""
    labels = {"app": "shop"}
    script = "[ -e /data/index.html ] || echo first >/data/index.html; trap exit TERM; httpd -f -h /data & wait"
    container = {"name": "shop", "image": BUSYBOX, "command": ["sh", "-c", script]}
    pod = {
        "nodeSelector": {"kubernetes.io/hostname": node},
        "containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}],
    }
    specs = {
        ("v1", "PersistentVolumeClaim"): {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Mi"}},
        },
        ("v1", "Service"): {"type": "NodePort", "selector": labels, "ports": [{"port": 80, "nodePort": NODE_PORT}]},
        ("apps/v1", "Deployment"): {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }
    objects = [
        {"apiVersion": version, "kind": kind, "metadata": {"name": "shop"}, "spec": spec}
        for (version, kind), spec in specs.items()
    ]
    await eventually(lambda: kubectl.apply(*objects), 120)
    await kubectl.run("rollout", "status", "deployment/shop", "--timeout=5m", timeout=330)
    await until_addons_run(kubectl)
    await until_page(site, "first")


async def until_addons_run(kubectl):
    """A restart of k3s in the seconds after Helm has created a CRD can leave that CRD unserved."""
    system = "--namespace=kube-system"
    for job in (await kubectl.run("get", system, "jobs", "--output=name")).split():
        await kubectl.run("wait", system, "--for=condition=Complete", job, "--timeout=5m", timeout=330)
    for kind in ("deployments", "daemonsets"):
        for name in (await kubectl.run("get", system, kind, "--output=name")).split():
            await kubectl.run("rollout", "status", system, name, "--timeout=5m", timeout=330)


async def until_page(site, text):
    """Wait until every machine serves the page."""
    for machine in site.machines:
        script = f"curl -sSf -m 5 --noproxy '*' http://{machine.ipv4}:{NODE_PORT}/ | grep -x {text}"
        await eventually(lambda script=script: site.sh(script), 400)


class Probes:
    """Five requests a second to the shop through each machine, and to each server's API."""

    def __init__(self):
        self.requests = []  # whether each request to the shop has succeeded
        self.answers = {}  # when each server's API has answered

    def pause(self, *servers):
        """Return the longest time in seconds without an answer from any of these servers."""
        times = sorted(each for server in servers for each in self.answers[server.name])
        return max(later - earlier for earlier, later in pairwise(times))


@asynccontextmanager
async def probing(site, servers):
    async def start(machine, port, path):
        command = (sys.executable, "-c", _PROBE, machine.ipv4, str(port), path)
        return await site.laptop.start(*command, log=f"probe-{token_hex(4)}")

    def results(process):
        lines = map(str.split, process.log.read_text().splitlines())
        return [(float(words[0]), words[1] == "1") for words in lines if len(words) == 2]

    probes = Probes()
    shops = [await start(each, NODE_PORT, "/") for each in site.machines]
    apis = {each.name: await start(each, 6443, "/api/v1/namespaces/default") for each in servers}
    await asyncio.sleep(3)
    yield probes
    await asyncio.sleep(3)
    for process in (*shops, *apis.values()):
        await process.kill()
    probes.requests = [is_good for process in shops for _, is_good in results(process)]
    probes.answers = {name: [at for at, is_good in results(process) if is_good] for name, process in apis.items()}


async def objects_of(kubectl):
    """Return what each object is, without its status and the records of elections."""
    found = {}
    for item in (await kubectl.get(KINDS, "--all-namespaces"))["items"]:
        metadata = item.pop("metadata")
        status = item.pop("status", {})
        # A kubelet that restarts forgets the address of a pod that has completed.
        pod_address = status.get("podIP") if status.get("phase") == "Running" else None
        # As the manual says, a Node no longer lists an IPv6 address that k3s has chosen, and no pod uses.
        lasting = pod_address, [each for each in status.get("addresses", ()) if ":" not in each["address"]]
        found[item["kind"], metadata.get("namespace"), metadata["name"]] = (metadata["uid"], item, lasting)
    return found


async def containers_of(kubectl):
    """Leave out the provisioner, which exits when it loses its lease. It does so in a plain restart of k3s too."""
    statuses = (await kubectl.get("pods", "--all-namespaces"))["items"]
    containers = (each for pod in statuses for each in pod["status"].get("containerStatuses", ()))
    lasting = (each for each in containers if each["name"] != "local-path-provisioner")
    return sorted((each["name"], each.get("containerID"), each["restartCount"]) for each in lasting)


async def secrets_of(machine):
    """Return the hashes of the keys, tokens and certificates that a plain restart of k3s keeps too."""
    files = (
        f"{DATA}/server/token {DATA}/server/tls/*.crt {DATA}/server/tls/*.key "
        f"{DATA}/server/tls/etcd/* {DATA}/agent/*-ca.crt /etc/rancher/node/password /etc/rancher/k3s/k3s.yaml"
    )
    return (await sh(machine, f"sha256sum {files}", check=False)).stdout.splitlines()


async def adopt(site, kubectl, servers):
    """Compare an adoption with a plain restart, and check that it only adds an agent token."""
    first = servers[0]
    async with probing(site, servers) as plain:
        await sh(first, "systemctl restart k3s")
        await eventually(lambda: kubectl.run("get", "--raw=/readyz"), 120)
    await asyncio.sleep(30)  # k3s deploys its add-ons again
    # Failover and the names would change the replicas and the Corefile of k3s' add-ons. Other tests cover them.
    without_changes = {"failover": {"enable": False}, "dns": False}
    restic = {"p2p": {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}, **without_changes}}
    for machine in site.machines:
        machine.path("/etc/kairos").mkdir(exist_ok=True)
        machine.path("/etc/kairos/restic.yaml").write_text(yaml.safe_dump(restic))
    objects = await objects_of(kubectl)
    containers = await containers_of(kubectl)
    secrets = [await secrets_of(each) for each in site.machines]

    async with probing(site, servers) as probes:
        await run(site, f"kairos deploy --adopt {names(site)} --yes")

    after = await objects_of(kubectl)
    added = sorted(after.keys() - objects.keys(), key=str)
    print(f"{sum(probes.requests)} of {len(probes.requests)} requests succeeded. {len(objects)} objects. New: {added}")
    print(
        f"Pause of the first server's API: {probes.pause(first):.1f} s; in a plain restart: {plain.pause(first):.1f} s"
    )
    print(f"Pause of all servers together: {probes.pause(*servers):.1f} s; before: {plain.pause(*servers):.1f} s")
    assert len(probes.requests) > 100
    assert all(probes.requests)
    assert await containers_of(kubectl) == containers
    changed = [f"{before} became {after.get(key)}" for key, before in objects.items() if after.get(key) != before]
    assert not changed, "\n".join(changed)
    assert all(name.startswith("kairos-") for _, _, name in added)
    assert [await secrets_of(each) for each in site.machines] == secrets
    [agents] = {each.path(f"{DATA}/server/agent-token").read_text().strip() for each in servers}
    assert "::node:" in agents
    assert agents.rpartition(":")[2] not in first.path(f"{DATA}/server/token").read_text()
    for worker in (each for each in site.machines if each not in servers):
        assert agents in worker.path("/etc/systemd/system/k3s-agent.service.env").read_text()


def names(site):
    return " ".join(each.name for each in site.machines)


async def run(site, command):
    print(f"$ {command}", flush=True)
    done = await site.sh(command, check=False)
    print(done.stdout, done.stderr, sep="", flush=True)
    if done.code:
        print((await site.sh("kairos status; kairos doctor --all", check=False)).stdout)
    assert done.code == 0
    return done


async def test_a_server_and_an_agent_are_adopted_live_as_any_cluster_and_are_handed_back(site):
    older, newer = map(with_storage, await older_and_selected())
    server = await site.add("server")
    agent = await site.add("agent")
    for machine in site.machines:
        await give_files(machine, older)
    await run_installer(server, "server", *flags_of(older, "k3s"), "--tls-san", "k3s.example")
    token = server.path(f"{DATA}/server/token").read_text().strip()
    join = {"K3S_URL": f"https://{server.ipv4}:6443", "K3S_TOKEN": token}
    await run_installer(agent, *flags_of(older, "k3s-agent"), **join)
    kubectl = await owners_kubectl(site, server, newer)
    await kubectl.until_ready(["server", "agent"], 300)
    await start_shop(site, kubectl, "agent")

    await adopt(site, kubectl, [server])

    new = await add_machine_and_upgrade(site, kubectl, older, newer)
    await restore_volume_and_cluster(site, kubectl)
    await hand_back_and_reboot(site, kubectl)

    await run_installer(new, "agent", "--node-label", "shop=open")
    await eventually(lambda: has_flag(kubectl, "new", "shop=open"), 180)
    await until_page(site, "first")
    assert sorted(await kubectl.nodes()) == ["agent", "new", "server"]

    await kubectl.run("delete", "deployment", "shop")
    database = f"{DATA}/server/db/state.db"
    await sh(server, f"systemctl stop k3s && rm {database}* && cp {DATA}/before-kairos-*/sqlite.db {database}")
    await sh(server, "systemctl start k3s")
    await eventually(lambda: kubectl.get("deployment", "shop"), 180)


async def add_machine_and_upgrade(site, kubectl, older, newer):
    for each in (older, newer):
        await asyncio.to_thread(shutil.copytree, each.directory, site.mirror / each.version, dirs_exist_ok=True)
    await site.laptop.run("chown", "-R", "admin", f"{site.home}/mirror")
    new = await site.add("new")
    await newer.add_images(new, "kairos-testing", newer.images)
    new.path("/etc/kairos").mkdir(exist_ok=True)
    own = yaml.safe_load(site.machines[0].path("/etc/kairos/restic.yaml").read_text())
    of_kubelet = newer.sections()["k3s-agent"]  # deploy checks the machine for both roles
    new.path("/etc/kairos/lab.yaml").write_text(yaml.safe_dump(own | {"k3s": of_kubelet, "k3s-agent": of_kubelet}))
    await run(site, "kairos deploy new")
    assert "::node:" in new.path("/etc/systemd/system/k3s-agent.service.env").read_text()
    if older is not newer:
        await run(site, f"kairos upgrade kubernetes {newer.version} --from mirror/{newer.version} --images --yes")
    nodes = (await kubectl.get("nodes"))["items"]
    assert [each["status"]["nodeInfo"]["kubeletVersion"] for each in nodes] == [newer.version] * 3
    await until_page(site, "first")
    return new


async def restore_volume_and_cluster(site, kubectl):
    await eventually(lambda: site.sh("kairos volume backup default/shop"), 180)
    await kubectl.run("exec", "deployment/shop", "--", "sh", "-c", "echo second >/data/index.html")
    await until_page(site, "second")
    await run(site, "kairos volume restore default/shop --replace-existing --yes")
    await until_page(site, "first")

    await run(site, "kairos backup create")
    await kubectl.run("delete", "service", "shop")
    backups = json.loads((await site.sh("kairos backup list --json")).stdout)
    await run(site, f"kairos restore {backups[0]['id']} --yes")
    await asyncio.sleep(45)  # the restore has replaced all pods
    await until_page(site, "first")


async def hand_back_and_reboot(site, kubectl):
    containers = await containers_of(kubectl)
    await run(site, f"kairos deploy --hand-back {names(site)} --yes")
    assert await containers_of(kubectl) == containers
    assert not [name for _, _, name in await objects_of(kubectl) if name.startswith("kairos")]
    for machine in site.machines:
        await machine.reboot()
    await until_page(site, "first")


async def has_flag(kubectl, node, flag):
    if flag not in (await kubectl.get("node", node))["metadata"]["annotations"]["k3s.io/node-args"]:
        raise LabError(f"k3s on {node} runs without {flag}")


async def test_after_an_apply_and_a_hand_back_the_first_installer_commands_upgrade_the_cluster(site):
    older, newer = map(with_installer, await older_and_selected())
    server = await site.add("server")
    agent = await site.add("agent")
    for machine in site.machines:
        await give_files(machine, older)

    async def install_server():
        own = {"INSTALL_K3S_EXEC": "server --cluster-cidr 10.244.0.0/16", "K3S_KUBECONFIG_MODE": "640"}
        await run_installer(server, *flags_of(older, "k3s"), "--kubelet-arg=event-qps=6", **own)

    async def install_agent():
        token = server.path(f"{DATA}/server/token").read_text().strip()
        join = {"K3S_URL": f"https://{server.ipv4}:6443", "K3S_TOKEN": token}
        await run_installer(agent, *flags_of(older, "k3s-agent"), "--node-label", "disk=ssd", **join)

    await install_server()
    await install_agent()
    kubectl = await owners_kubectl(site, server, newer)
    await kubectl.until_ready(["server", "agent"], 300)
    wanted = await eventually(lambda: flags_by_node(kubectl), 120)

    await run(site, "kairos deploy --adopt server agent --yes")
    site.file("change.yaml").write_text("k3s: {args: [--kubelet-arg=max-pods=200]}\n")
    await run(site, "kairos apply change.yaml --node server --yes")
    wanted["server"].update(["--kubelet-arg", "max-pods", "200"])
    handed_back = await run(site, "kairos deploy --hand-back server agent --yes")
    assert handed_back.stdout.count("repeat your first installer command") == 2
    for machine in site.machines:
        await give_files(machine, newer)
    await install_server()
    await install_agent()

    await until_nodes_run(kubectl, newer, wanted)
    assert (await kubectl.get("node", "server"))["status"]["capacity"]["pods"] == "200"
    assert server.path("/etc/rancher/k3s/k3s.yaml").stat().st_mode & 0o777 == 0o640

    # The server's first command would now undo a flag, so the hand-back prints another.
    await run(site, "kairos deploy --adopt server agent --yes")
    site.file("change.yaml").write_text(
        "k3s: {args: [--kubelet-arg=event-qps=7]}\nk3s-agent: {args: [--kubelet-arg=max-pods=50]}\n"
    )
    await run(site, "kairos apply change.yaml --yes")
    wanted["server"].update(["--kubelet-arg", "event-qps", "7"])
    wanted["agent"].update(["--kubelet-arg", "max-pods", "50"])
    handed_back = await run(site, "kairos deploy --hand-back server agent --yes")
    [words] = re.findall(r"^server .* sh -s - (.*)", handed_back.stdout, re.MULTILINE)
    await run_installer(server, *shlex.split(words))
    await install_agent()

    wanted["server"].update(["--write-kubeconfig-mode", "640"])  # the variable has become a key of the configuration
    await until_nodes_run(kubectl, newer, wanted)
    kubelet = json.loads(await kubectl.run("get", "--raw=/api/v1/nodes/server/proxy/configz"))["kubeletconfig"]
    assert (kubelet["maxPods"], kubelet["eventRecordQPS"]) == (200, 7)


async def flags_by_node(kubectl):
    """Count the words in each Node's arguments. The versions of k3s split them at different equals signs."""
    found = {}
    for node in (await kubectl.get("nodes"))["items"]:
        if "k3s.io/node-args" not in node["metadata"]["annotations"]:
            raise LabError(f"k3s has not annotated the Node {node['metadata']['name']} yet")
        arguments = json.loads(node["metadata"]["annotations"]["k3s.io/node-args"])
        found[node["metadata"]["name"]] = Counter(word for each in arguments for word in each.split("="))
    return found


async def until_nodes_run(kubectl, release, flags):
    async def check():
        versions = {each["status"]["nodeInfo"]["kubeletVersion"] for each in (await kubectl.get("nodes"))["items"]}
        found = await flags_by_node(kubectl)
        if (versions, found) != ({release.version}, flags):
            raise LabError(f"the Nodes run {versions} with {found}, instead of {flags}")

    await eventually(check, 180)
    await kubectl.until_ready(list(flags), 180)


async def test_three_servers_with_etcd_are_adopted_and_k3s_alone_restores_the_backup(site):
    release = with_storage(await asyncio.to_thread(selected_distribution))
    servers = [await site.add(name) for name in ("one", "two", "three")]
    flags = {}
    for name, _, value in (each.removeprefix("--").partition("=") for each in flags_of(release, "k3s")):
        flags.setdefault(name, []).append(value)
    for number, machine in enumerate(servers):
        start = {"server": f"https://{servers[0].ipv4}:6443"} if number else {"cluster-init": True}
        machine.path("/etc/rancher/k3s").mkdir(parents=True)
        machine.path("/etc/rancher/k3s/config.yaml").write_text(yaml.safe_dump({"token": "own", **start, **flags}))
        await give_files(machine, release)
        await run_installer(machine, "server")
    kubectl = await owners_kubectl(site, servers[0], release)
    await kubectl.until_ready(["one", "two", "three"], 300)
    await start_shop(site, kubectl, "two")

    await adopt(site, kubectl, servers)

    await run(site, f"kairos deploy --hand-back {names(site)} --yes")
    await kubectl.run("delete", "service", "shop")
    for machine in servers:
        await sh(machine, "systemctl stop k3s")
    backup = f"$(echo {DATA}/before-kairos-*/etcd.db)"
    restore = f"k3s server --cluster-reset --etcd-s3=false --cluster-reset-restore-path={backup}"
    await sh(servers[0], f"{restore}; systemctl start k3s")
    await eventually(lambda: kubectl.get("service", "shop"), 180)
    for machine in servers[1:]:
        await sh(machine, f"rm -r {DATA}/server/db && systemctl start k3s")
        await eventually(lambda machine=machine: sh(machine, "k3s kubectl get service shop"), 180)
    await until_page(site, "first")
