"""Every way to give up a machine names what goes with it, and the cluster's earlier backups stay."""

import asyncio
import json
import re
import shlex
from ipaddress import ip_address

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.virtual.programs import RESTIC
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.thorough]

DAY = 86400

NOTICED = 90
"""Seconds after which all machines know of a change, and a new one is ready."""

NEW_KUBECONFIG = "kairos get-kubeconfig --user alice --role edit --namespace default > alice.yaml"


class Cluster:
    """A master, whose address is the only one in everybody's `p2p.peers`, and a laptop."""

    @classmethod
    async def form(cls, lab, *, has_key):
        self = cls()
        self.lab = lab
        self.laptop = await lab.add("laptop")
        self.seed = f"{ip_address(self.laptop.ipv4) + 1}:7373"
        network = Network.new(1, operator=has_key)
        seeds = {"peers": [self.seed], "plugins": {"discovery": []}}
        self.config = network.cloud_config(vpn={"create": False}, volumes={"restic": RESTIC}, **seeds)
        self.environment = {"KAIROS_OPERATOR_KEY": KEY_FILE} if has_key else {}
        Agent(self.laptop).configure(self.config)
        self.laptop.path(KEY_FILE).write_text(network.operator_key)
        await self.laptop.start("kairos", "bridge", "--config", CONFIG, env=self.environment)
        self.first = await self.add("old")
        return self

    async def add(self, name):
        host = Host(await self.lab.add(name))
        await FakeK3s().install(host.machine, FakeK3s.first_version)
        await host.install(self.config)
        await asyncio.sleep(NOTICED)
        return host

    async def kairos(self, words, *, on=None, code=0):
        machine = on.machine if on else self.laptop
        environment = {} if on else self.environment
        done = await machine.run("kairos", *shlex.split(words), env=environment, check=False, timeout=900)
        assert done.code == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    async def backups(self):
        return {each["id"] for each in json.loads(await self.kairos("backup list --json")) if each["copies"]}


async def give_up_the_first_master(lab, has_key):
    cluster = await Cluster.form(lab, has_key=has_key)
    old = cluster.first
    await cluster.kairos(NEW_KUBECONFIG.removeprefix("kairos ").partition(" >")[0] + " --ttl 90d")
    await cluster.kairos(f"get-kubeconfig --user bob --server https://{old.name}.lan:6443")
    await cluster.kairos("get-kubeconfig --user carol --server https://balancer.example:6443")
    await cluster.kairos("get-kubeconfig --user dave")
    await cluster.kairos("access revoke dave")
    if has_key:
        cluster.laptop.path("/run/change.yaml").write_text("p2p: {images: {quota_mb: 4321}}")
        await cluster.kairos("apply /run/change.yaml --node old --yes")
    new = await cluster.add("new")
    await cluster.kairos("cluster move-master new --yes")
    spare = await cluster.add("spare")

    def check(plan, *, users=("alice", "bob"), has_settings=has_key):
        assert tuple(re.findall(r"get-kubeconfig --user (\w+)", plan)) == users, plan
        assert re.search(f"p2p.peers .* {cluster.seed} in .*the file of spare", plan), plan
        assert "That list has no other machine" in plan, plan
        assert ("applied only to it: p2p.images.quota_mb" in plan) == has_settings, plan
        assert "could not be checked" not in plan, plan

    advice = await cluster.kairos("node remove old --dry-run")
    check(advice)
    assert NEW_KUBECONFIG in advice
    assert CONFIG in advice
    assert not re.search("kubeconfig|p2p.peers|applied", await cluster.kairos("node remove spare --dry-run"))
    if has_key:
        check(await cluster.kairos("revoke old --dry-run"))
    else:
        check(await cluster.kairos("node remove old --dry-run", on=new))

    await old.power_off()
    await asyncio.sleep(NOTICED)
    check(await cluster.kairos("node remove old --dry-run"))
    # The successor gets the name in bob's kubeconfig, and the settings.
    check(await cluster.kairos("node replace old --with spare --dry-run"), users=("alice",), has_settings=False)
    await lab.pass_time(2 * DAY, jump=DAY / 2)
    await asyncio.sleep(NOTICED)
    check(await cluster.kairos("node remove old --dry-run"))

    await old.power_on()
    await asyncio.sleep(NOTICED)
    purge = await old.machine.run("kairos", "uninstall", "--purge", check=False)  # without a terminal, it only plans
    assert purge.code
    for plan in (purge.stdout + purge.stderr, await cluster.kairos("leave", on=old)):
        assert re.search("kubeconfigs of these colleagues.*alice.*bob", plan, re.DOTALL), plan
        assert re.search(f"p2p.peers names it as {cluster.seed} in .*the file of new", plan), plan
        assert "control plane data that was set aside" in plan, plan
    kubeconfig = await cluster.kairos(NEW_KUBECONFIG.removeprefix("kairos ").partition(" >")[0])
    assert f"https://{new.machine.ipv4}:" in kubeconfig
    assert "kubeconfig" not in await cluster.kairos("leave", on=spare)

    await old.power_off()
    cluster.config = cluster.config.replace(cluster.seed, re.search(r"stays, such as (\S+)\.", advice)[1])
    Agent(cluster.laptop).configure(cluster.config)
    await cluster.add("later")
    assert "later" in await cluster.kairos("status")
    if has_key:
        await cluster.kairos("apply /run/change.yaml --node later --yes")


@pytest.mark.parametrize("has_key", [True, False])
def test_each_command_names_the_kubeconfigs_seeds_and_settings_of_an_online_offline_or_expired_machine(has_key):
    run(give_up_the_first_master, has_key)


async def replace_the_only_machine_twice(lab):
    cluster = await Cluster.form(lab, has_key=True)
    await lab.pass_time(3 * DAY, jump=DAY / 2)
    before = await cluster.backups()
    assert len(before) > 5
    cluster.config += "  backup: {hold: false}\n"  # so only the master has the backups
    for old, new in (("old", "second"), ("second", "third")):
        seed = f"{(await cluster.add(new)).machine.ipv4}:7373"
        cluster.config = cluster.config.replace(cluster.seed, seed)
        await cluster.kairos(f"cluster move-master {new} --yes")
        plan = await cluster.kairos(f"node remove {old} --yes")
        assert "First, a master copies" in plan
        assert before <= await cluster.backups(), plan
    await cluster.kairos(f"backup download {min(before)} --output /run/earlier.age")
    await cluster.kairos(f"restore {min(before)} --yes")


def test_a_removal_right_after_a_move_of_the_master_waits_until_the_new_one_has_the_earlier_backups():
    run(replace_the_only_machine_twice)


async def replace_the_only_master_after_a_restore(lab):
    cluster = await Cluster.form(lab, has_key=True)
    new = await cluster.add("new")
    cluster.laptop.path("/run/change.yaml").write_text("p2p: {images: {quota_mb: 4321}}")
    await cluster.kairos("apply /run/change.yaml --node old --yes")
    await cluster.kairos("backup create")
    await asyncio.sleep(NOTICED)
    await cluster.first.power_off()
    await asyncio.sleep(NOTICED)
    await cluster.kairos("restore --to new --yes")
    assert "then run: kairos apply" in await cluster.kairos("node replace old --with new --yes")
    await cluster.kairos("apply --yes")
    assert "4321" in new.machine.path("/var/lib/kairos/kairos-apply.yaml").read_text()


def test_the_plan_says_how_a_successor_that_is_the_only_master_gets_the_settings():
    run(replace_the_only_master_after_a_restore)


async def remove_one_of_two_seeds(lab):
    cluster = await Cluster.form(lab, has_key=False)
    second = f"{ip_address(cluster.first.machine.ipv4) + 1}:7373"
    document = yaml.safe_load(cluster.config)
    document["p2p"]["peers"].append(second)
    cluster.config = f"#cloud-config\n{yaml.safe_dump(document)}"
    worker = await cluster.add("worker")
    assert second == f"{worker.machine.ipv4}:7373"
    await cluster.add("other")
    assert "p2p.peers" not in await cluster.kairos("node remove worker --dry-run")


def test_a_plan_is_silent_about_a_list_of_peers_that_still_has_another_machine():
    run(remove_one_of_two_seeds)
