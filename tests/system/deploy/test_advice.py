"""`kairos deploy` refuses an unfit machine or stops waiting, and succeeds after the user has followed its advice."""

from __future__ import annotations

import asyncio
import re
import shlex
import sys
from pathlib import Path

import pytest
import yaml

from kairos_testing.debian_packages import install_packages
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Machine
from tests.system.deploy.test_deploy import ON_A_TERMINAL, snapshot
from tests.system.deploy.test_first_hour import DOWN, problems, sh
from tests.system.host_firewalls import UFW, install_firewalls

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]

# The machine has its own mount and cgroup namespaces. In the latter, the kernel creates no hierarchy and changes the
# options of none, so OpenRC can only mount the machine's own branches again, in the host's version of cgroups.
AS_BOOTED_BY_OPENRC = """
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then mode=unified; else mode=legacy; fi
echo rc_cgroup_mode=$mode >>/etc/rc.conf
mkdir /run/openrc; echo default >/run/openrc/softlevel; rm -r /run/systemd/system
rc-update --update
umount --lazy /sys/fs/cgroup
"""

# Like a cloud's security group, this lets answers in, and is in front of the firewall that the doctor can see.
# The exception is UDP port 7373, through which the agents would otherwise punch a hole.
SECURITY_GROUP = """
table netdev cloud {
    set open { type ipv4_addr . inet_proto . inet_service; }
    set sent { type ipv4_addr . inet_service . inet_service; flags dynamic; }
    chain outgoing {
        type filter hook egress device "eth0" priority 0
        udp sport != 7373 add @sent { ip daddr . udp dport . udp sport }
    }
    chain incoming {
        type filter hook ingress device "eth0" priority 0
        tcp dport 22 accept
        ip saddr . meta l4proto . th dport @open accept
        ip saddr . udp sport . udp dport @sent accept
        tcp flags & ack == ack accept
        meta l4proto { tcp, udp } drop
    }
}
"""

CRI = "io.containerd.grpc.v1.cri"
UNFIT_CONTAINERD = f"""
[plugins."{CRI}".containerd.runtimes.runc.options]
SystemdCgroup = true
[plugins."{CRI}".cni]
bin_dir = "/opt/no-cni"
"""


def host_hierarchies() -> list[str]:
    """Return the cgroup hierarchies that the kernel has, and how this host mounts them."""
    known = [line.rpartition(":")[0] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return known + [line for line in Path("/proc/self/mounts").read_text().splitlines() if " /sys/fs/cgroup" in line]


async def test_the_advised_commands_make_openrc_mount_the_cgroups(site):
    node, before = await site.add("node"), host_hierarchies()
    await sh(node, "rm -rf /etc/init.d")  # the host's services, in the overlay
    await install_packages(node, "openrc", ["openrc"])
    await sh(node, AS_BOOTED_BY_OPENRC)

    problem = (await problems(site, f"node {DOWN}"))["node"]

    cause, _, advice = problem.partition(". Run there as root: ")
    assert cause == "no cgroups are mounted"
    await site.sh(shlex.join(["ssh", "node", shlex.join(["sudo", "-i", "sh", "-c", advice])]))
    assert (await problems(site, f"node {DOWN}")).keys() == {DOWN}
    assert node.path("/etc/runlevels/boot/cgroups").is_symlink()
    assert host_hierarchies() == before


async def test_on_a_terminal_the_firewall_is_opened_only_if_the_user_agrees(site):
    async def deploy(answer: str):
        dialog = ["Open the firewall with these commands? [y/N]", answer]
        command = [sys.executable, "-c", ON_A_TERMINAL, *dialog, "--", "kairos", "deploy", "node", "--bridge=none"]
        return await site.sh(shlex.join(command), check=False)

    async def rules() -> str:
        return (await node.run("ufw", "show", "added")).stdout

    node = await site.add("node")
    site.publish_fake_k3s()
    await install_firewalls(node)
    await sh(node, f"{UFW}ufw allow 22/tcp")
    before = await snapshot(node), await rules()

    declined = await deploy("")
    assert (declined.code, "nothing was changed" in declined.stdout) == (1, True), declined.stdout
    assert (await snapshot(node), await rules()) == before

    agreed = await deploy("y")
    assert (agreed.code, "node  ready (master)" in agreed.stdout) == (0, True), agreed.stdout
    offered = re.findall(r"^node: ufw blocks .* To open it: (.*)$", agreed.stdout, re.MULTILINE)
    assert re.findall(r"^node  opening the firewall: (.*)$", agreed.stdout, re.MULTILINE) == offered
    assert "7373" in await rules()


@pytest.mark.kubernetes
async def test_real_kubernetes_starts_after_the_advised_changes_to_containerd(site):
    async def follow(problem: str) -> None:
        path, change, command = re.search(r"To fix it: in (\S+), (.*); then: (.*)", problem).groups()
        text = node.path(path).read_text()
        if setting := re.fullmatch(r"set ((\w+) = \S+) under (\S+)", change):
            text = re.sub(rf"(?<={re.escape(setting[3])}\n){setting[2]} = .*", setting[1], text)
        else:
            text = re.sub(rf"{change.removeprefix('remove it from ')} = .*", "", text)
        node.path(path).write_text(text)
        await sh(node, command)

    node, distribution = await site.add("node"), await asyncio.to_thread(fetch_kubernetes)
    await distribution.install(node)
    node.path("/etc/kairos/lab.yaml").write_text(yaml.safe_dump({"kubeadm": distribution.settings()}))
    await site.laptop.run("install", "-m755", str(distribution.kubectl), f"{site.home}/bin/kubectl")
    site.env["KAIROS_ENGINE"] = "kubeadm"
    config = node.path("/etc/containerd/config.toml")
    config.write_text(f'disabled_plugins = ["{CRI}"]\n{config.read_text()}{UNFIT_CONTAINERD}')
    await sh(node, "systemctl restart containerd")

    for causes in (["CRI plugin is disabled"], ["uses the cgroup driver systemd", "CNI plugins in /opt/no-cni"]):
        found = (await problems(site, "node"))["node"].split(" Also, ")
        for cause, problem in zip(causes, found, strict=True):
            assert cause in problem
            await follow(problem)

    assert "node  ready (master)" in (await site.sh("kairos deploy node")).stdout


async def test_the_advised_ports_let_the_machines_and_the_laptop_through_a_security_group(site):
    async def allow(port: str, source: Machine) -> None:
        elements = ", ".join(f"{source.ipv4} . {protocol} . {port}" for protocol in ("tcp", "udp"))
        for machine in machines:
            await machine.run("nft", f"add element netdev cloud open {{ {elements} }}")

    machines = [await site.add("one"), await site.add("two")]
    site.publish_fake_k3s()
    for machine in machines:
        await machine.run("nft", SECURITY_GROUP)

    found = await problems(site, "one two")
    for machine in machines:
        assert "it has found no other machine" in found[machine.name]
        await allow(re.search(r"Allow TCP and UDP port (\d+) between the machines", found[machine.name])[1], machine)

    unreachable = await site.sh("kairos deploy one two", check=False)
    assert (unreachable.code, unreachable.stdout.count("  ready (")) == (1, 2), unreachable.stderr
    assert "Still trying: the cluster is ready, but this machine cannot reach it" in unreachable.stdout
    await allow(re.search(r"Allow TCP and UDP port (\d+) from here to a node", unreachable.stderr)[1], site.laptop)

    await site.sh("kairos deploy one two")


async def test_the_error_of_a_crashing_kubernetes_is_shown_by_deploy_and_by_the_advised_command(site):
    await site.add("node")
    start = 'time="2026-01-01T00:00:00Z" level=info msg="Starting k3s v1.34.99+k3s1"'
    fatal = 'time="2026-01-01T00:00:00Z" level=fatal msg="the disk is on fire"'
    site.publish_fake_k3s(first=f"""[ "$1" != server ] || {{ echo '{start}' >&2; echo '{fatal}' >&2; exit 1; }}""")

    cause, _, advice = (await problems(site, "node"))["node"].partition("For details: ")

    assert "the disk is on fire" in cause
    assert "the disk is on fire" in (await site.sh(advice, check=False)).stdout


@pytest.mark.parametrize("is_lost", [False, True], ids=["started", "lost"])
async def test_an_offline_master_is_named_and_the_advice_lets_a_new_machine_join(site, is_lost):
    await site.deploy_cluster(real=False)
    name = re.search(r"^(\S+) +ready \(master", (await site.sh("kairos deploy node-1 node-2")).stdout, re.MULTILINE)[1]
    master = next(each for each in site.machines if each.name == name)
    await master.power_off()

    problem = (await problems(site, "node-3"))["node-3"]

    assert f"the cluster needs its master {name}. Start it." in problem
    if is_lost:
        await site.sh(f"{re.search('for an empty cluster, `(.*?)`', problem)[1]} --yes")
        await site.sh("rm .kube/config")  # the fake kubectl knows one cluster
    else:
        await master.power_on()
    assert "node-3  ready" in (await site.sh("kairos deploy node-3")).stdout
