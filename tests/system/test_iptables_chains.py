"""The teardown of k3s deletes Kubernetes' chains from real iptables, and no other rule."""

import sys

import pytest

from kairos_testing.lab import Lab, Machine
from tests.system.host_firewalls import install_firewalls

pytestmark = pytest.mark.system

BUNDLE = "/var/lib/rancher/k3s/data/current/bin/aux"
OF_THE_USER = """
$iptables -P FORWARD DROP
$iptables -N MY-KUBE-API
$iptables -A INPUT -p tcp --dport 6443 -j MY-KUBE-API
$iptables -A FORWARD -i flannel.1 -m comment --comment "Ann's, not -j KUBE-FORWARD" -j ACCEPT
$iptables -t nat -N DOCKER
$iptables -t nat -A PREROUTING -j DOCKER
"""
OF_KUBERNETES = """
for chain in KUBE-FORWARD FLANNEL-FWD; do $iptables -N $chain; $iptables -I FORWARD -j $chain; done
for chain in CNI-HOSTPORT-DNAT CNI-DN-1 CNI-2; do $iptables -t nat -N $chain; done
$iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
$iptables -t nat -A CNI-HOSTPORT-DNAT -p tcp -m multiport --dports 80,443 -j CNI-DN-1
$iptables -t nat -A CNI-DN-1 -p tcp -j REDIRECT --to-ports 81
$iptables -t nat -A POSTROUTING -m comment --comment 'name: "cbr0" id: "2"' -g CNI-2
"""
TEAR_DOWN = """
import asyncio, pathlib
from kairos_engine_k3s.teardown import tear_down
asyncio.run(tear_down(pathlib.Path("/"), "/var/lib/rancher/k3s"))
"""
READ_RULES = "from kairos_sdk.firewall.iptables import read_all_rules; print(read_all_rules())"
# Runs a command on a host whose only iptables is that of k3s.
WITH_BUNDLE = f"""
cp "$(command -v iptables-save)" {BUNDLE}/multi
for name in iptables ip6tables; do for end in save restore; do ln -sf multi {BUNDLE}/$name-$end; done; done
hidden=$(for directory in $(echo "$PATH" | tr : ' ') /usr/sbin; do readlink -e $directory/ip*tables*-save || :; done)
for program in $hidden; do mount --bind /dev/null $program; done
exec "$@"
"""


async def in_both_families(machine: Machine, script: str) -> list[str]:
    done = await machine.run("sh", "-ec", f"for iptables in iptables ip6tables; do\n{script}\ndone")
    return done.stdout.splitlines()


async def rules_of(machine: Machine) -> list[str]:
    return await in_both_families(machine, "$iptables -S; $iptables -t nat -S")


@pytest.mark.parametrize("variant", ["nft", "legacy"])
@pytest.mark.parametrize("is_bundled", [False, True], ids=["host", "bundled"])
async def test_only_the_chains_of_kubernetes_are_deleted(variant: str, is_bundled: bool) -> None:
    wrapper = ("unshare", "--mount", "sh", "-ec", WITH_BUNDLE, "sh") if is_bundled else ()
    async with Lab(1) as lab:
        [machine] = lab.machines
        await install_firewalls(machine, variant)
        machine.path(BUNDLE).mkdir(parents=True)
        await in_both_families(machine, OF_THE_USER)
        before = await rules_of(machine)
        await in_both_families(machine, OF_KUBERNETES)

        ruleset = (await machine.run(*wrapper, sys.executable, "-c", READ_RULES)).stdout
        assert "'xt'" not in ruleset  # a rule that the doctor cannot read
        assert (f"{BUNDLE}/iptables" in ruleset) == is_bundled

        await machine.run(*wrapper, sys.executable, "-c", TEAR_DOWN)
        assert await rules_of(machine) == before
