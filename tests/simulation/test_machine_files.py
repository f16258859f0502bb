"""`p2p.files` in a cluster of real agents with the fake k3s, in virtual time."""

import asyncio
import json
import time

import pytest

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

KEY = "/etc/kairos/operator.key"
POLICY = "/etc/rancher/k3s/audit.yaml"
RULES = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}] # “unusual”\u00a0text\n"
AUDIT = {"k3s": {"args": [f"--kube-apiserver-arg=audit-policy-file={POLICY}"]}}
MANIFEST = "/var/lib/rancher/k3s/server/manifests/shop.yaml"
TEMPLATE = "/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl"


def files(contents):
    return {"p2p": {"files": [{"path": path, "content": text} for path, text in contents.items()]}}


def put(machine, path, text):
    machine.path(path).parent.mkdir(parents=True, exist_ok=True)
    machine.path(path).write_text(text)


def read(node, path):
    file = node.machine.path(path)
    return file.read_text() if file.exists() else None


def last_start(node):
    """Return a value that changes with each restart of k3s for a new configuration."""
    return json.loads(read(node, "/var/lib/kairos/engine_k3s/state.json"))["running"]


class Cluster:
    @classmethod
    async def form(cls, lab, count):
        self = cls()
        network = Network.new(count, operator=True)
        self.lab = lab
        self.config = network.cloud_config(vpn={"create": False})
        self.laptop = await lab.add("laptop")
        Agent(self.laptop).configure(self.config)
        self.laptop.path(KEY).write_text(network.operator_key)
        await self.laptop.start("kairos", "bridge", "--config", CONFIG, env={"KAIROS_OPERATOR_KEY": KEY})
        self.nodes = []
        for _ in range(count):
            await self.add()
        await self.until_ready()
        [self.master] = await self.masters()
        self.workers = [each for each in self.nodes if each is not self.master]
        return self

    async def add(self):
        node = Host(await self.lab.add(f"node-{len(self.nodes) + 1}"))
        await FakeK3s().install(node.machine, FakeK3s.first_version)
        await node.install(self.config)
        self.nodes.append(node)
        return node

    async def until_ready(self):
        deadline = time.monotonic() + 400
        while True:
            seen = [await node.get("status") for node in self.nodes]
            if all(each and each["me"]["engine"] == "ready" for each in seen):
                break
            assert time.monotonic() < deadline, [each and each["me"] for each in seen]
            await asyncio.sleep(5)
        await asyncio.sleep(30)

    async def masters(self):
        return [node for node in self.nodes if (await node.get("status"))["me"]["role"].startswith("master")]

    async def kairos(self, *words, code=0):
        done = await self.laptop.run("kairos", *words, env={"KAIROS_OPERATOR_KEY": KEY}, check=False, timeout=4000)
        assert done.code == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    async def apply(self, settings, *words, code=0):
        put(self.laptop, "/run/work/change.yaml", json.dumps(settings))
        return await self.kairos("apply", "/run/work/change.yaml", "--yes", *words, code=code)


async def apply_change_and_remove(lab):
    cluster = await Cluster.form(lab, 2)
    master = cluster.master
    [worker] = cluster.workers
    put(cluster.laptop, "/run/work/audit.yaml", RULES)
    put(master.machine, POLICY, "by hand")

    plan = await cluster.apply({"p2p": {"files": [{"path": POLICY, "source": "audit.yaml"}]}, **AUDIT}, "--role=master")
    assert f"{POLICY} exists, and is replaced" in plan
    assert "Metadata" not in plan
    assert (read(master, POLICY), read(worker, POLICY)) == (RULES, None)

    before = [last_start(each) for each in (master, worker)]
    await cluster.apply(files({MANIFEST: "kind: ConfigMap\n"}))
    assert (read(master, POLICY), read(master, MANIFEST)) == (RULES, "kind: ConfigMap\n")
    assert [last_start(each) for each in (master, worker)] == before

    await cluster.apply(files({POLICY: f"{RULES}# more\n"}))
    assert last_start(master) != before[0]
    assert last_start(worker) == before[1]

    await cluster.apply(files({TEMPLATE: '{{ template "base" . }}\n'}))
    assert last_start(worker) != before[1]
    late = await cluster.add()
    await cluster.until_ready()
    assert read(late, TEMPLATE) == '{{ template "base" . }}\n'

    worker.machine.path(TEMPLATE).unlink()
    await asyncio.sleep(60)
    assert f"somebody has changed or deleted {TEMPLATE}" in await cluster.kairos("apply", "--yes")
    assert read(worker, TEMPLATE) == read(late, TEMPLATE)

    await cluster.kairos("apply", "--unset", f"p2p.files.{MANIFEST}", "--unset", "k3s.args", "--yes")
    assert (read(master, MANIFEST), read(master, POLICY)) == (None, f"{RULES}# more\n")
    await cluster.kairos("apply", "--unset", "p2p.files", "--yes")
    assert (read(master, POLICY), read(worker, POLICY)) == ("by hand", None)


def test_files_reach_their_machines_and_restart_only_the_kubernetes_that_reads_them():
    run(apply_change_and_remove)


async def grow(lab):
    cluster = await Cluster.form(lab, 3)
    webhook = "/etc/shop/webhook"  # no master may create a file with such a name on another
    put(cluster.master.machine, POLICY, RULES * 1000)
    put(cluster.master.machine, webhook, "by hand")
    flags = [*AUDIT["k3s"]["args"], f"--kube-apiserver-arg=audit-webhook-config-file={webhook}"]
    await cluster.apply({"k3s": {"args": flags}})

    for command in (("cluster", "grow", "--masters=3", "--yes"), ("role", "spare", cluster.workers[0].name)):
        text = await cluster.kairos(*command, code=1)
        assert "nothing was changed" in text
        assert f"needs the file {webhook}" in text
    assert not cluster.master.machine.path("/var/lib/rancher/k3s/server/db/etcd").exists()

    await cluster.apply(files({webhook: "applied"}), "--role=master")
    await cluster.kairos("cluster", "grow", "--masters=3", "--yes")
    await cluster.until_ready()
    assert [(read(each, POLICY), read(each, webhook)) for each in await cluster.masters()] == [
        (RULES * 1000, "applied")
    ] * 3


def test_new_masters_get_the_files_that_their_flags_name_or_are_refused_before_any_change():
    run(grow)


async def apply_an_impossible_file(lab):
    cluster = await Cluster.form(lab, 2)
    await cluster.apply(files({POLICY: RULES}))
    for node in cluster.nodes:
        put(node.machine, "/etc/shop/page", "a file in a directory")

    text = await cluster.apply(files({POLICY: "other", "/etc/shop": "text"}), code=1)

    assert "/etc/shop is not a regular file" in text
    await cluster.until_ready()
    assert [read(each, POLICY) for each in cluster.nodes] == [RULES, RULES]


def test_a_file_that_cannot_be_written_halts_the_rollout_before_any_change():
    run(apply_an_impossible_file)
