"""`kairos bridge` as the user `nobody` on a machine without a TUN device."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

import pytest
import yaml

from kairos_app.api.client import ApiClient
from kairos_core.errors import ControlError
from kairos_testing.agents import Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine

pytestmark = [pytest.mark.system, pytest.mark.thorough]

AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "as_nobody.sh"), "rm /dev/net/tun")
KAIROS = (*AS_NOBODY, sys.base_prefix, "kairos")


class UsersBridge:
    name = "bridge"

    def __init__(self, machine: Machine) -> None:
        self._client = ApiClient(f"unix://{machine.path('/run/user/kairos/api.sock')}", {})

    async def status(self) -> Status | None:
        try:
            return await asyncio.to_thread(self._client.get, "status")
        except ControlError:
            return None


def is_well(seen: list[Status]) -> bool:
    return all(status["verdict"]["verdict"] == "ok" and status["cluster_id"] for status in seen)


async def test_a_non_root_user_can_get_the_kubeconfig_through_kairos_bridge(lab: Lab) -> None:
    install_engine(lab)
    node, laptop, network = await lab.add("node"), await lab.add("laptop"), Network.new(1)
    agents = await launch([node], network)
    homeless = await laptop.run(*KAIROS, "bridge", "--dht=false", env={"KAIROS_TOKEN": network.token}, check=False)
    assert (homeless.code, len(homeless.stderr.splitlines())) == (1, 1)
    assert "Choose a directory with --run-dir" in homeless.stderr

    await laptop.run("install", "-d", "-m700", "-o65534", "/run/user")
    session = {"XDG_RUNTIME_DIR": "/run/user"}
    bridge = await laptop.start(*KAIROS, "bridge", "--dht=false", env=session | {"KAIROS_TOKEN": network.token})
    await until([*agents, UsersBridge(laptop)], is_well, 90, "all is well, also as the bridge sees it")
    assert "this bridge has no tunnel" in bridge.last_lines(50)

    findings = json.loads((await laptop.run(*KAIROS, "doctor", "--json", env=session)).stdout)
    notes = [each for each in findings if each["verdict"] != "ok" and each["check"] != "machine loss"]
    assert [each["code"] for each in notes] == ["no-operator-key"]
    assert "client-key-data" in (await laptop.run(*KAIROS, "get-kubeconfig", env=session)).stdout
    assert "direct via" in (await laptop.run(*KAIROS, "ping", "node", "-c", "1", env=session)).stdout
    await laptop.run(*KAIROS, "ledger", "set", "values", "site", "north", env=session)


async def test_kubectl_reaches_a_cluster_of_several_masters_through_kairos_bridge(lab: Lab) -> None:
    install_engine(lab)
    node, laptop, network = await lab.add("node"), await lab.add("laptop"), Network.new(1, 2)
    agents = await launch([node], network)
    await laptop.run("install", "-d", "-m700", "-o65534", "/run/user")
    session = {"XDG_RUNTIME_DIR": "/run/user"}
    await laptop.start(*KAIROS, "bridge", "--dht=false", env=session | {"KAIROS_TOKEN": network.token})
    await until([*agents, UsersBridge(laptop)], is_well, 90, "all is well, also as the bridge sees it")
    laptop.path("/run/kubeconfig").write_text((await laptop.run(*KAIROS, "get-kubeconfig", env=session)).stdout)
    assert node.name in (await laptop.run("k3s", "kubectl", "--kubeconfig", "/run/kubeconfig", "get", "nodes")).stdout


async def test_a_non_root_user_adds_and_removes_a_wireguard_guest_with_the_operator_key(lab: Lab) -> None:
    install_engine(lab)
    node, laptop = await lab.add("node"), await lab.add("laptop")
    await laptop.run("install", "-d", "-m700", "-o65534", "/run/user")
    session = {"XDG_RUNTIME_DIR": "/run/user", "KAIROS_OPERATOR_KEY": "/run/user/operator.key"}

    async def kairos(command: str) -> str:
        done = await laptop.run(*KAIROS, *command.split(), env=session, timeout=90)
        return done.stdout + done.stderr

    p2p = yaml.safe_load((await laptop.run(*KAIROS, "create-config", "--nodes=1", env=session)).stdout)["p2p"]
    network = Network(1, token=p2p["network_token"])
    agents = await launch([node], network, vpn=p2p["vpn"])
    await laptop.start(*KAIROS, "bridge", "--dht=false", env=session | {"KAIROS_TOKEN": network.token})
    await until([*agents, UsersBridge(laptop)], is_well, 90, "the node and the bridge are ready")

    added = await kairos("vpn peer add sam --generate-key --allow nodes:6443 --output /run/user/sam.conf --via node")
    assert "is in /run/user/sam.conf" in added
    on_node = await node.run("kairos", "vpn", "peer", "show", "sam")
    assert await kairos("vpn peer show sam") == on_node.stdout + on_node.stderr
    assert "sam is removed" in await kairos("vpn peer remove sam")
    assert "sam" not in (await node.run("kairos", "vpn", "peers")).stdout
