"""`kairos each` with clusters behind their own NATs, which the laptop finds in a DHT with the public one's rules."""

import asyncio
import hashlib
import socket
import time
from bisect import bisect
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest

from kairos_testing.lab import Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.shops import Shops

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(3000)]

NAMES = [f"shop-{number}" for number in range(1, 11)]
ENGINE = FakeK3s()
OLD = ENGINE.first_version
BAD = "v1.34.2+k3s1"
NEW = "v1.34.3+k3s1"

BLOCKED_AT = 50
"""Datagrams in ten seconds for which libtorrent blocks an address (its dos_blocker.cpp)."""

ETH_P_ALL = 3


@pytest.fixture
async def internet(forks):
    async with Lab(forks=forks, containers=True) as lab:  # each machine needs its own /usr/local/bin
        yield await Internet.start(lab)


@pytest.fixture
async def sites(internet):
    return {name: await internet.add_site() for name in ("laptop", *NAMES)}


@pytest.fixture
async def shops(sites):
    shops = Shops(await sites["laptop"].add("laptop"))
    machines = [await sites[name].add(name) for name in NAMES]
    for machine in machines:
        await ENGINE.install(machine, OLD)
    await asyncio.gather(*(shops.add(machine, disable_dht=False) for machine in machines))
    return shops


@asynccontextmanager
async def dht_queries(machine):
    """Yield the times at which a machine sends a datagram to each node of the lab's DHT."""
    times = defaultdict(list)
    loop = asyncio.get_running_loop()

    def read():
        packet = tap.recv(20)  # an IPv4 header
        if packet[0] >> 4 == 4 and packet[9] == socket.IPPROTO_UDP and packet[16:18] == bytes((198, 18)):
            times[packet[16:20]].append(time.monotonic())

    with await machine.call(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))) as tap:
        loop.add_reader(tap, read)
        try:
            yield times
        finally:
            loop.remove_reader(tap)


def most_in_ten_seconds(times):
    return max(bisect(times, moment + 10) - index for index, moment in enumerate(times))


def write_bad_release(directory):
    """Write a release whose k3s only prints its version."""
    program = f'#!/bin/sh\n[ "$1" = --version ] && echo "k3s version {BAD}"\n'.encode()
    directory.mkdir()
    for name, architecture in (("k3s", "amd64"), ("k3s-arm64", "arm64")):
        (directory / name).write_bytes(program)
        (directory / f"sha256sum-{architecture}.txt").write_text(f"{hashlib.sha256(program).hexdigest()}  {name}\n")
    return directory


def started_versions(shops, name):
    return [each.version for each in ENGINE.starts(shops.agents[name].machine)]


async def test_the_overview_reaches_every_cluster_within_the_limits_of_the_dht(shops):
    await asyncio.sleep(30)  # new agents read the DHT every few seconds
    async with dht_queries(shops.laptop) as times:
        for _ in range(2):  # the second overview also finds what the first has left in the DHT
            began = time.monotonic()
            rows = await shops.overview()
            print(f"the overview takes {time.monotonic() - began:.0f} s")
            assert {name: row["state"] for name, row in rows.items()} == dict.fromkeys(NAMES, "healthy"), rows
            assert all(row["kubernetes_versions"] == [OLD] for row in rows.values())
    most = max(map(most_in_ten_seconds, times.values()))
    print(f"one node of the DHT gets at most {most} datagrams in ten seconds")
    assert most < BLOCKED_AT
    assert shops.bridges() == []


async def test_one_command_upgrades_all_after_a_bad_release_has_stopped_at_the_first(shops, sites, tmp_path):
    upgrade = "kairos each --yes --first shop-3 'shop-*' -- upgrade kubernetes"
    output = await shops.sh(f"{upgrade} {BAD} --from {write_bad_release(tmp_path / 'bad')}")
    assert output.code == 1
    assert "the rollout has halted" in output.stderr
    assert "stopped at shop-3" in output.stderr
    assert all(started_versions(shops, name) == [OLD] for name in NAMES if name != "shop-3")

    dark = shops.agents["shop-1"].machine
    await dark.power_off()
    output = await shops.sh(f"{upgrade} {NEW} --from {ENGINE.release(NEW, tmp_path / 'new')}")
    assert output.code == 1
    assert "skipped shop-1, which" in output.stderr, output.stderr
    assert all(started_versions(shops, name)[-1] == NEW for name in NAMES[1:])

    await dark.power_on()
    await sites["shop-1"].plug(dark)
    await shops.start("shop-1")
    output = await shops.sh(output.stderr.splitlines()[-1])
    assert output.code == 0, output.stderr
    assert "==> shop-1 (1 of 1)" in output.stderr
    rows = await shops.overview()
    found = {name: (row["state"], row["kubernetes_versions"]) for name, row in rows.items()}
    assert found == dict.fromkeys(NAMES, ("healthy", [NEW])), rows
