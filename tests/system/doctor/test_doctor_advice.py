"""`kairos doctor` names risky flags and closed ports before the first start. The tests import no product code."""

from __future__ import annotations

import json

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine

pytestmark = pytest.mark.system

KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
NO_VPN = {"create": False, "use": False}
DROP_ALL = "add table inet guard; add chain inet guard input { type filter hook input priority 0; policy drop; }"


async def configured(lab: Lab, cloud_config: str) -> Machine:
    install_engine(lab)
    machine = await lab.add("node-1")
    Agent(machine).configure(cloud_config)
    return machine


async def findings(machine: Machine) -> list[dict[str, str]]:
    """Return the findings about the present. Even a healthy cluster has notes on losses, and on the operator key."""
    found: list[dict[str, str]] = json.loads((await machine.run("kairos", "doctor", "--json", check=False)).stdout)
    return [each for each in found if each["check"] not in ("machine loss", "operator key")]


async def complaints(machine: Machine) -> list[str]:
    return [each["message"] for each in await findings(machine) if each["verdict"] != "ok"]


async def finding(machine: Machine, check: str) -> dict[str, str]:
    return next(each for each in await findings(machine) if each["check"] == check)


async def advice(machine: Machine, check: str, command: str, timeout: float = 90) -> dict[str, str]:
    """Wait for a finding of a check whose remedy contains `command`, and return it."""

    async def look() -> dict[str, str]:
        found = await findings(machine)
        for each in found:
            if each["check"] == check and command in each["remedy"]:
                return each
        raise LabError(f"{check!r} does not suggest {command!r}: {[each for each in found if each['verdict'] != 'ok']}")

    return await eventually(look, timeout)


async def run_advice(machine: Machine, found: dict[str, str], command: str, **placeholders: str) -> str:
    """Run a finding's remedy from `command` on, with the operator key if there is one. Answer yes to its questions."""
    script = found["remedy"][found["remedy"].index(command) :]
    for placeholder, value in placeholders.items():
        script = script.replace(placeholder, value)
    script = f'kubectl() {{ k3s kubectl "$@"; }}; yes | {{ {script}\n}}'
    return (await machine.run("sh", "-ec", script, env=KEY, timeout=200)).stdout


async def cleared(machine: Machine, check: str, about: str = "") -> None:
    """Wait until a check has no complaint whose message contains `about`."""

    async def look() -> None:
        for each in await findings(machine):
            if each["check"] == check and each["verdict"] != "ok" and about in each["message"]:
                raise LabError(f"the finding stays: {each}")

    await eventually(look, 90)


async def follow_advice(machine: Machine, check: str, command: str, **placeholders: str) -> dict[str, str]:
    """Run the remedy of a finding as printed, from `command` on, and wait until it clears. Return the finding."""
    found = await advice(machine, check, command)
    await run_advice(machine, found, command, **placeholders)
    await cleared(machine, check)
    return found


async def firewall(machine: Machine) -> dict[str, str]:
    return next(each for each in await findings(machine) if each["check"] == "firewall")


async def test_doctor_warns_that_the_embedded_registry_needs_registries_yaml(lab: Lab) -> None:
    flags = "k3s:\n  args: [--cluster-cidr=10.52.0.0/16, --embedded-registry]\n"
    machine = await configured(lab, Network.new(3, ha_masters=2).cloud_config() + flags)
    assert "registries.yaml" in " ".join(await complaints(machine))
    machine.path("/etc/rancher/k3s").mkdir(exist_ok=True)
    machine.path("/etc/rancher/k3s/registries.yaml").write_text('mirrors: {"*": {}}\n')
    assert "registries.yaml" not in " ".join(await complaints(machine))


@pytest.mark.parametrize("ha_masters", [0, 2])
async def test_without_the_vpn_the_firewall_advice_opens_the_kubernetes_ports(lab: Lab, ha_masters: int) -> None:
    machine = await configured(lab, Network.new(3, ha_masters).cloud_config(vpn=NO_VPN))
    await machine.run("nft", DROP_ALL)
    found = await firewall(machine)
    assert found["verdict"] == "wrong"
    for needed in ("6443", "8472", "10250", "10.42.0.0/16", "10.43.0.0/16"):
        assert needed in found["remedy"]
    assert ("2379-2380" in found["remedy"]) is bool(ha_masters)
    await machine.run("sh", "-ec", found["remedy"])
    found = await firewall(machine)
    assert (found["verdict"], "outgoing traffic is not checked" in found["message"]) == ("ok", True)


async def test_with_an_elastic_ip_the_firewall_advice_opens_the_masters_api_port(lab: Lab) -> None:
    more = "kubevip: {eip: 192.168.77.200}\nk3s: {args: [--https-listen-port=7443]}\n"
    machine = await configured(lab, Network.new(3).cloud_config() + more)
    await machine.run("nft", DROP_ALL)
    remedy = (await firewall(machine))["remedy"]
    assert "7443" in remedy
    assert "6443" not in remedy


async def test_a_machine_that_runs_only_a_bridge_needs_no_kubernetes(lab: Lab) -> None:
    laptop = await lab.add("laptop")
    Agent(laptop).configure(Network.new(1, operator=True).cloud_config())
    await laptop.start("kairos", "bridge", "--config", CONFIG)
    await eventually(lambda: laptop.run("kairos", "ledger", "get"), 60)

    async def problems(*options: str) -> str:
        found = json.loads((await laptop.run("kairos", "doctor", "--json", *options, check=False)).stdout)
        assert "no-operator-key" not in {each["code"] for each in found}
        assert "LAN" in {each["check"] for each in found}
        return "\n".join(each["message"] for each in found if each["verdict"] == "wrong")

    assert "k3s" not in await problems()
    assert "k3s" in await problems("--machine-only")
    await laptop.run("install", "-D", "/dev/null", "/var/lib/kairos/identity")  # a node whose agent is stopped
    assert "k3s" in await problems()
