"""Without an operator key, root on a worker gets the kubeconfig. The worker can decrypt it only after it has asked."""

import asyncio
import json

import pytest

from kairos_core.node.reconciler import KUBECONFIG_REQUEST
from kairos_testing.agents import Network
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

READY = 90
"""Seconds after which a new machine runs Kubernetes."""


async def master_and_workers(lab, count, *, has_key):
    config = Network.new(1, operator=has_key).cloud_config(vpn={"create": False})
    machines = []
    for number in range(1 + count):
        host = Host(await lab.add(f"node-{number}"))
        await FakeK3s().install(host.machine, FakeK3s.first_version)
        await host.install(config)
        await asyncio.sleep(READY)
        machines.append(host.machine)
    return machines


async def recipients(master):
    """Return the number of machines that can decrypt the kubeconfig."""
    entries = json.loads((await master.run("kairos", "ledger", "get", "secrets", "--json")).stdout)
    [sealed] = [value for key, value in entries.items() if "/kubeconfig/" in key]
    return len(sealed["to"])


async def ask_without_a_key(lab):
    master, worker, _ = await master_and_workers(lab, 2, has_key=False)
    assert await recipients(master) == 1
    assert "client-key-data" in (await worker.run("kairos", "get-kubeconfig")).stdout
    assert await recipients(master) == 2
    await asyncio.sleep(KUBECONFIG_REQUEST + 5)
    assert await recipients(master) == 1
    assert "name: sam" in (await worker.run("kairos", "get-kubeconfig", "--user", "sam")).stdout


def test_only_a_worker_that_asks_gets_the_kubeconfig_and_only_for_a_while():
    run(ask_without_a_key)


async def ask_with_a_key(lab):
    master, worker = await master_and_workers(lab, 1, has_key=True)
    refused = await worker.run("kairos", "get-kubeconfig", check=False)
    assert refused.code
    assert "operator key" in refused.stderr
    assert await recipients(master) == 1


def test_with_an_operator_key_a_worker_is_refused():
    run(ask_with_a_key)
