"""The teardowns of k3s and k0s delete Kubernetes' chains from real iptables, and no other rule."""

import sys

import pytest

from kairos_testing.k0s import install_fake_k0s
from kairos_testing.lab import Lab, Machine
from tests.system.host_firewalls import install_firewalls

pytestmark = pytest.mark.system

BUNDLES = {"k3s": "/var/lib/rancher/k3s/data/current/bin/aux", "k0s": "/var/lib/k0s/bin"}
OF_THE_USER = """
$iptables -P FORWARD DROP
$iptables -N MY-KUBE-API
$iptables -A INPUT -p tcp --dport 6443 -j MY-KUBE-API
$iptables -A FORWARD -i flannel.1 -m comment --comment "Ann's, not -j KUBE-FORWARD" -j ACCEPT
$iptables -t nat -N DOCKER
$iptables -t nat -A PREROUTING -j DOCKER
"""
OF_KUBERNETES = """
for chain in KUBE-FORWARD $of_pod_network; do $iptables -N $chain; $iptables -I FORWARD -j $chain; done
for chain in CNI-HOSTPORT-DNAT CNI-DN-1 CNI-2; do $iptables -t nat -N $chain; done
$iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
$iptables -t nat -A CNI-HOSTPORT-DNAT -p tcp -m multiport --dports 80,443 -j CNI-DN-1
$iptables -t nat -A CNI-DN-1 -p tcp -j REDIRECT --to-ports 81
$iptables -t nat -A POSTROUTING -m comment --comment 'name: "cbr0" id: "2"' -g CNI-2
"""
POD_NETWORK_CHAINS = {"k3s": "FLANNEL-FWD", "k0s": "KUBE-ROUTER-FORWARD"}
TEAR_DOWN_K3S = """
import asyncio, pathlib
from kairos_engine_k3s.teardown import tear_down
asyncio.run(tear_down(pathlib.Path("/"), "/var/lib/rancher/k3s"))
"""
TEAR_DOWN_K0S = """
import asyncio, pathlib
from kairos_engine_k0s.launch import HOME
from kairos_engine_k0s.teardown import tear_down
from kairos_sdk.service.installed_files import Disk
asyncio.run(tear_down(Disk(HOME, pathlib.Path("/")), "k0s", "/var/lib/k0s"))
"""
READ_RULES = "from kairos_sdk.firewall.iptables import read_all_rules; print(read_all_rules())"
# Runs a command on a host whose only iptables is that of the engine, in the directory $0.
WITH_BUNDLE = """
cp "$(command -v iptables-save)" $0/xtables-multi
for name in iptables ip6tables; do for end in save restore; do ln -sf xtables-multi $0/$name-$end; done; done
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
@pytest.mark.parametrize("engine", BUNDLES)
async def test_only_the_chains_of_kubernetes_are_deleted(engine: str, variant: str, is_bundled: bool) -> None:
    bundle = BUNDLES[engine]
    wrapper = ("unshare", "--mount", "sh", "-ec", WITH_BUNDLE, bundle) if is_bundled else ()
    async with Lab(1) as lab:
        [machine] = lab.machines
        await install_firewalls(machine, variant)
        install_fake_k0s(lab.programs)
        machine.path(bundle).mkdir(parents=True)
        machine.path(f"{bundle}/kubelet").touch()
        await in_both_families(machine, OF_THE_USER)
        before = await rules_of(machine)
        await in_both_families(machine, f"of_pod_network={POD_NETWORK_CHAINS[engine]}{OF_KUBERNETES}")

        ruleset = (await machine.run(*wrapper, sys.executable, "-c", READ_RULES)).stdout
        assert "'xt'" not in ruleset  # a rule that the doctor cannot read
        assert (f"{bundle}/iptables" in ruleset) == is_bundled

        await machine.run(*wrapper, sys.executable, "-c", TEAR_DOWN_K3S if engine == "k3s" else TEAR_DOWN_K0S)
        assert await rules_of(machine) == before
