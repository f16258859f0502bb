"""CoreDNS' server block changes as rarely as possible, because each change makes CoreDNS reload."""

import asyncio
from dataclasses import replace
from ipaddress import IPv4Network

import pytest
from kairos_names.block import block_of, with_block
from kairos_names.publisher import Publisher
from kairos_names.server_block import Forwarding, server_block
from kairos_names.settings import NamesSettings
from kairos_names.zone import Zone, make_zone

from kairos_core import Address, ClusterInfo, Member, PeerId, Role, SecretStr
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server

PLAIN = ".:53 {\n    reload\n}\n"

ANYCAST = Address("10.1.0.0", 53)

OF_0_8_0 = [
    "kairos:53 {",
    "    hosts /dev/null {",
    "        10.1.0.1 node-1.kairos",
    "        ttl 5",
    "        fallthrough",
    "    }",
    "    forward . 10.1.0.1:7353",
    "}",
]


def servers(*numbers):
    return [Address(f"10.1.0.{number}", 7353) for number in numbers]


def test_the_block_has_names_only_if_no_agent_answers_them():
    zone = make_zone([], {"db": ["10.1.0.8"]}, "kairos", applications={"shop": ["10.1.0.7"]})
    assert server_block(zone, servers(1)) == server_block(Zone(), servers(1))
    assert {"10.1.0.7 shop.kairos", "10.1.0.8 db.kairos"} <= set(map(str.strip, server_block(zone, [])))


@pytest.mark.parametrize(
    ("listed", "online", "is_kept"),
    [
        pytest.param([1], [1, 2], True, id="the first join"),
        pytest.param([1, 2], [1, 2, 3], True, id="a later join"),
        pytest.param([1, 2, 3], [1, 3, 4], True, id="two remain"),
        pytest.param([1, 2], [1], True, id="no replacement"),
        pytest.param([1], [], False, id="the servers are turned off"),
        pytest.param([1, 2], [1, 3], False, id="one remains"),
        pytest.param([1], [2], False, id="none remains"),
        pytest.param([], [1], False, id="the first server"),
        pytest.param([], [], False, id="only names"),
    ],
)
def test_the_servers_change_only_if_fewer_than_two_remain_after_a_loss(listed, online, is_kept):
    present = block_of(with_block(PLAIN.rstrip(), server_block(Zone(), servers(*listed), ANYCAST)))
    assert Forwarding(online=frozenset(servers(*online)), anycast=ANYCAST).keeps(present) is is_kept


def test_the_block_follows_the_anycast_address_into_a_larger_range():
    forwarding = Forwarding(online=frozenset(servers(1, 2)), anycast=Address("10.0.0.0", 53))
    assert not forwarding.keeps(server_block(Zone(), servers(1, 2), ANYCAST))


def test_a_worker_is_asked_first_only_while_no_master_is_online():
    forwarding = Forwarding(online=frozenset(servers(2, 3, 4)), masters=frozenset(servers(4)))
    assert not forwarding.keeps(server_block(Zone(), servers(1, 2, 3)))
    assert forwarding.keeps(server_block(Zone(), servers(1, 4, 2)))


def node(number, role):
    peer = PeerId(bytes([number]) * 32)
    return Member(peer, f"node-{number}", "kairos", f"10.1.0.{number}", role, is_in_vpn=True)


class Master(FakeJobHost):
    me = node(1, Role.MASTER)
    vpn_subnet = IPv4Network("10.1.0.0/24")

    def join(self, member, **entry):
        self.others = [*(each for each in self.others if each.peer != member.peer), member]
        self.topics["names"][member.peer] = {"port": 7353, **entry}
        masters = frozenset(each.peer for each in self.members() if each.role.is_master)
        self.cluster = ClusterInfo(id="c", generation=0, masters=masters)

    async def corefile_after_a_pass(self):
        publisher = Publisher(self, NamesSettings(), self.state_directory, {})
        following = asyncio.create_task(publisher._follow())
        await publisher._changed.wait()
        following.cancel()
        await publisher._configure_pods()
        return (await self.api.get("ConfigMap", "kube-system", "coredns"))["data"]["Corefile"]


@pytest.fixture
async def master(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        host = Master(tmp_path)
        host.kubeconfig = SecretStr(kubeconfig)
        host.api = KubernetesClient(kubeconfig, "k0s")
        host.topics["names"] = {host.me.peer: {"port": 7353, "forwards": True}}
        metadata = {"namespace": "kube-system", "name": "coredns"}
        data = {"Corefile": with_block(PLAIN, OF_0_8_0)}
        await host.api.create({"kind": "ConfigMap", "metadata": metadata, "data": data})
        yield host


async def test_a_join_leaves_the_corefile_alone_and_a_lost_server_is_replaced(master):
    master.join(node(2, Role.WORKER))
    before = await master.corefile_after_a_pass()
    assert block_of(before) == server_block(Zone(), servers(1, 2), ANYCAST)
    master.join(node(3, Role.WORKER))
    assert await master.corefile_after_a_pass() == before
    master.join(replace(node(2, Role.WORKER), alive=False))
    assert block_of(await master.corefile_after_a_pass()) == server_block(Zone(), servers(1, 3, 2), ANYCAST)


async def test_a_cluster_that_begins_with_one_node_also_asks_the_node_on_which_coredns_runs(master):
    master.join(master.me, forwards=True)
    assert "    forward . 10.1.0.1:7353 10.1.0.0:53 {" in block_of(await master.corefile_after_a_pass())


async def test_the_block_of_an_old_master_stays_until_that_master_is_upgraded(master):
    master.join(node(2, Role.HA))
    assert block_of(await master.corefile_after_a_pass()) == OF_0_8_0
    master.join(node(2, Role.HA), forwards=True)
    assert block_of(await master.corefile_after_a_pass()) == server_block(Zone(), servers(1, 2), ANYCAST)


async def test_a_restart_of_the_agent_leaves_the_corefile_alone(master):
    master.join(node(2, Role.WORKER))
    before = await master.corefile_after_a_pass()
    master.join(node(3, Role.WORKER))
    del master.topics["names"][master.me.peer]
    assert await master.corefile_after_a_pass() == before
