"""A changed setting gets what it takes, whether it comes by `kairos apply` or in an edited file. In virtual time."""

import asyncio
import json
from http import HTTPStatus

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.k3s import encryption, server
from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]

VERSION = "v1.36.3+k3s1"
DATA = "/var/lib/rancher/k3s"
ENCRYPTION = "--secrets-encryption"
OPERATOR = {"KAIROS_OPERATOR_KEY": KEY_FILE}


class Cluster:
    def __init__(self, lab, masters, version):
        self.version = version
        self.lab = lab
        self.network = Network.new(masters, masters - 1, operator=True)
        self.nodes = []

    @classmethod
    async def form(cls, lab, masters, workers=0, version=VERSION):
        cluster = cls(lab, masters, version)
        cluster.laptop = await lab.add("laptop")
        Agent(cluster.laptop).configure(cluster.config())
        cluster.laptop.path(KEY_FILE).write_text(cluster.network.operator_key)
        await cluster.laptop.start("kairos", "bridge", "--config", CONFIG, env=OPERATOR)
        await cluster.add(masters)
        await cluster.add(workers)
        await asyncio.sleep(30)  # the first backup
        return cluster

    def config(self, **k3s):
        return self.network.cloud_config(vpn={"create": False}, sections={"k3s": k3s} if k3s else None)

    async def add(self, count):
        for _ in range(count):
            node = Host(await self.lab.add(f"node-{len(self.nodes) + 1}"))
            await FakeK3s().install(node.machine, self.version)
            await node.install(self.config())
            self.nodes.append(node)
        agents = [Agent(each.machine) for each in self.nodes]
        await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 400, "ready")

    async def kairos(self, *words, code=0):
        done = await self.laptop.run("kairos", *words, env=OPERATOR, check=False, timeout=4000)
        assert done.code == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    async def apply(self, k3s, *options, code=0):
        self.laptop.path("/etc/kairos/change.json").write_text(json.dumps({"k3s": k3s}))
        return await self.kairos("apply", "/etc/kairos/change.json", "--yes", *options, code=code)

    async def edit(self, node, code=0, **k3s):
        node.machine.path(CONFIG).write_text(self.config(**k3s))
        return await self.kairos("restart", node.name, "--yes", code=code)

    async def backups(self):
        return {each["id"] for each in json.loads(await self.kairos("backup", "list", "--json"))}


def key_of(node):
    return node.machine.path(f"{DATA}/server/cred/encryption-config.json").read_text()


def backend_of(node):
    return json.loads(node.machine.path(f"{DATA}/agent/etc/flannel/net-conf.json").read_text())["Backend"]["Type"]


def starts_of(node):
    return len(FakeK3s().starts(node.machine))


async def encrypt_three_masters(lab):
    cluster = await Cluster.form(lab, 3)

    said = await cluster.apply({"args": [ENCRYPTION]})

    assert "take a backup" in said
    assert "The other masters keep serving the API. Connections to a restarting master are reset." in said
    [key] = set(map(key_of, cluster.nodes))
    assert "aescbc" in key
    assert "unreadable" in await cluster.apply({"args": [f"{ENCRYPTION}=false"]}, code=1)
    assert "Secrets" not in await cluster.kairos("status")


def test_three_masters_have_one_key_when_the_rollout_is_complete():
    run(encrypt_three_masters, seed=1)


async def encrypt_with_a_power_cut(lab):
    cluster = await Cluster.form(lab, 3)
    rotate_keys = server.rotate_keys
    keys = []

    def stop_after_the_key_is_stored(options, directory, store):
        recorded = (directory / encryption.STATE).read_text()
        rotate_keys(options, directory, store)
        (directory / encryption.STATE).write_text(recorded)
        store.save_credentials(encryption.read_encryption_files(directory))
        keys.append((directory / encryption.CONFIG).read_text())
        raise ErrorAnswer(HTTPStatus.BAD_REQUEST)

    server.rotate_keys = stop_after_the_key_is_stored
    await cluster.apply({"args": [ENCRYPTION]}, "--no-wait")
    while not keys:  # noqa: ASYNC110 - another simulated process adds it
        await asyncio.sleep(1)
    await asyncio.sleep(2)  # the other masters have the key in their datastores
    for node in cluster.nodes:
        await node.power_off()
    for node in cluster.nodes:
        await node.power_on()
    await asyncio.sleep(300)

    assert set(map(key_of, cluster.nodes)) == set(keys)
    assert len(keys) == 1
    for node in cluster.nodes:
        assert node.machine.path(f"{DATA}/server/{encryption.STATE}").read_text().startswith("reencrypt_finished")
    assert "Secrets" not in await cluster.kairos("status")


def test_three_masters_finish_an_interrupted_encryption_with_its_key():
    run(encrypt_with_a_power_cut, seed=1)


async def encrypt_grow_and_restore(lab):
    cluster = await Cluster.form(lab, 1, 2)
    master = cluster.nodes[0]

    assert "The API pauses" in await cluster.apply({"args": [ENCRYPTION]}, "--role=master")
    key = key_of(master)
    assert "aescbc" in key
    await cluster.kairos("backup", "create")
    newest = json.loads(await cluster.kairos("backup", "list", "--json"))[0]["id"]
    await cluster.kairos("restore", newest, "--yes")
    await cluster.kairos("cluster", "grow", "--masters=3", "--yes")

    assert set(map(key_of, cluster.nodes)) == {key}


def test_the_key_of_one_master_is_in_its_backups_and_reaches_later_masters():
    run(encrypt_grow_and_restore, seed=1)


async def apply_another_backend(lab):
    cluster = await Cluster.form(lab, 1, 2)

    said = await cluster.apply({"args": ["--flannel-backend=host-gw"]}, "--role=master")

    assert "and then on all workers" in said
    assert list(map(backend_of, cluster.nodes)) == ["host-gw"] * 3
    await cluster.kairos("rollout", "undo", "--yes")
    assert list(map(backend_of, cluster.nodes)) == ["vxlan"] * 3
    await cluster.apply({"args": ["--disable=traefik"]})
    await asyncio.sleep(60)
    assert list(map(starts_of, cluster.nodes)) == [4, 3, 3]


def test_workers_restart_after_the_masters_only_for_what_they_read_from_them():
    run(apply_another_backend, seed=1)


async def edit_the_masters_file(lab):
    cluster = await Cluster.form(lab, 1, 1)
    master, worker = cluster.nodes

    assert "kairos upgrade kubernetes" in await cluster.edit(master, code=1, install={"version": "v1.37.1+k3s1"})
    assert "when a cluster is created" in await cluster.edit(master, code=1, args=["--cluster-cidr=10.50.0.0/16"])
    assert "--cluster-cidr cannot change" in await cluster.kairos("doctor", code=1)
    assert starts_of(master) == 1

    backups = await cluster.backups()
    await cluster.edit(master, args=["--flannel-backend=host-gw", ENCRYPTION])
    await asyncio.sleep(120)
    assert await cluster.backups() - backups
    assert backend_of(worker) == "host-gw"
    assert "aescbc" in key_of(master)


def test_an_edited_file_gets_the_same_refusals_backup_and_further_steps():
    run(edit_the_masters_file, seed=1)
