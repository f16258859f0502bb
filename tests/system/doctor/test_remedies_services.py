"""The commands that `kairos doctor` prints for services clear their findings under a real systemd."""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator

import pytest

from kairos_app.doctor.kairos_image import examine_image
from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.kubernetes.system_packages import fetch_containerd
from kairos_testing.lab import ForkServer, Lab, Machine
from tests.system.doctor.test_doctor_advice import NO_VPN, advice, cleared, configured, follow_advice, run_advice
from tests.system.doctor.test_doctor_remedies import ready

pytestmark = [
    pytest.mark.system,
    pytest.mark.thorough,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root"),
]

UNITS = "/etc/systemd/system"
PROVIDER = """
mkdir /run/upper /run/work
mount -t overlay -o lowerdir=/usr/local,upperdir=/run/upper,workdir=/run/work overlay /usr/local
mkdir -p /usr/local/system/providers; touch /usr/local/system/providers/agent-provider-kairos
"""
# The mounts of an upstream image, below /run/image. Source: see kairos_app.doctor.kairos_image.
IMAGE = """
mkdir /run/image; cd /run/image; overlay=run/overlay/etc/.overlay
mkdir -p etc/kairos oem $overlay/upper $overlay/work
mount -t overlay -o lowerdir=etc,upperdir=$overlay/upper,workdir=$overlay/work overlay etc
cp /etc/kairos/kairos.yaml etc/kairos
"""


@pytest.fixture
async def lab(forks: ForkServer) -> AsyncIterator[Lab]:
    async with Lab(forks=forks, systemd=True) as lab:
        yield lab


def write_unit(machine: Machine, name: str, command: str = "sleep 600") -> None:
    unit = f"[Service]\nExecStart={command}\n[Install]\nWantedBy=multi-user.target\n"
    machine.path(f"{UNITS}/{name}.service").write_text(unit)


@pytest.mark.remedy("sed", "systemctl daemon-reload", "systemctl disable", "systemctl restart")
@pytest.mark.remedy("kairos engine restart", "kairos join")
async def test_doctor_advice_fixes_systemd_services_and_rejoins_a_machine_that_left(lab: Lab) -> None:
    machine = await configured(lab, Network.new(1).cloud_config(vpn=NO_VPN))
    agent = Agent(machine)
    await machine.run("kairos", "install", timeout=90)
    await ready([agent])

    await machine.run("sh", "-ec", "kill -STOP $(systemctl show --value --property=MainPID kairos)")
    await follow_advice(machine, "agent", "systemctl restart")
    await ready([agent])

    machine.path(f"{UNITS}/k3s.service.d").mkdir(exist_ok=True)
    override = "[Service]\nExecStart=\nExecStart=sh -c 'systemd-notify --ready; sleep 600'\nNotifyAccess=all\n"
    machine.path(f"{UNITS}/k3s.service.d/override.conf").write_text(override)
    await machine.run("sh", "-ec", "systemctl daemon-reload; systemctl restart k3s", timeout=90)
    await until([agent], lambda seen: seen[0]["me"]["engine"] != "ready", 90, "the wrong command runs")
    await follow_advice(machine, "Kubernetes service", "sed")
    await ready([agent])

    write_unit(machine, "nm-cloud-setup")
    await machine.run("systemctl", "enable", "nm-cloud-setup")
    command, reboot = (await advice(machine, "nm-cloud-setup", "systemctl disable"))["remedy"].split("; ")
    assert reboot == "reboot"
    await machine.run(*command.split())
    await cleared(machine, "nm-cloud-setup")

    await machine.run("kairos", "leave", "--force", timeout=90)
    await follow_advice(machine, "agent", "kairos join")
    await ready([agent])


@pytest.mark.remedy("mkdir", "mv")
async def test_doctor_advice_fixes_the_problems_on_an_upstream_kairos_os_image(lab: Lab) -> None:
    machine = await configured(lab, Network.new(1).cloud_config())
    for name in ("kairos-agent", "edgevpn@", "kairos"):
        write_unit(machine, name)
    await machine.run("sh", "-ec", f"{PROVIDER}systemctl enable --now kairos-agent edgevpn@kairos")
    await machine.run("sh", "-c", (await advice(machine, "provider", "mkdir"))["remedy"])  # one unit does not exist
    await cleared(machine, "provider")
    await machine.run("systemctl", "enable", "--now", "kairos-agent")  # as the image does at each boot
    states = await machine.run("systemctl", "is-active", "kairos-agent", "edgevpn@kairos", check=False)
    assert states.stdout.split() == ["inactive", "inactive"]

    await machine.run("sh", "-ec", IMAGE)
    root = machine.path("/run/image")
    [lost] = examine_image([root / "etc/kairos/kairos.yaml"], root)
    await machine.run("sh", "-ec", lost.remedy.replace(str(root), "/run/image"))
    assert (root / "oem/kairos.yaml").is_file()
    assert not list(examine_image([root / "etc/kairos/kairos.yaml", root / "oem/kairos.yaml"], root))


@pytest.mark.remedy("kairos install", "kairos uninstall")
async def test_doctor_advice_gives_a_cloned_machine_its_own_identity(lab: Lab) -> None:
    install_engine(lab)
    agents = original, copy = [Agent(await lab.add(name)) for name in ("original", "copy")]
    cloud_config = Network.new(2).cloud_config(role="none", vpn=NO_VPN)
    for agent in agents:
        agent.configure(cloud_config)
    await original.machine.run("kairos", "install", timeout=90)
    [before] = await until([original], bool, 90, "an identity")
    shutil.copy(original.machine.path("/var/lib/kairos/identity"), copy.machine.path("/var/lib/kairos"))
    await copy.machine.run("kairos", "install", timeout=90)
    witness = Agent(await lab.add("witness"))
    witness.configure(cloud_config)
    await witness.start()

    await run_advice(copy.machine, await advice(witness.machine, "identity", "kairos uninstall"), "kairos uninstall")
    seen = await until([*agents, witness], lambda seen: all(len(each["machines"]) == 3 for each in seen), 90, "three")
    assert seen[0]["me"]["peer"] == before["me"]["peer"] != seen[1]["me"]["peer"]
    for agent in (*agents, witness):
        await cleared(agent.machine, "identity")


@pytest.mark.remedy("systemctl enable")
async def test_doctor_advice_starts_a_stopped_containerd(lab: Lab) -> None:
    machine = await configured(lab, Network.new(1).cloud_config(plugins={"engine": "kubeadm"}))
    write_unit(machine, "containerd", str(fetch_containerd() / "containerd"))
    machine.path("/etc/containerd").mkdir()
    machine.path("/etc/containerd/config.toml").write_text(
        'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n'  # no pod runs in this test
    )
    await follow_advice(machine, "container runtime", "systemctl enable")


async def test_k3s_keeps_its_arguments_and_tokens_when_an_image_replaces_its_unit(lab: Lab) -> None:
    machine = await configured(lab, Network.new(1).cloud_config(vpn=NO_VPN))
    await machine.run("kairos", "install", timeout=90)
    await ready([Agent(machine)])
    show = "cd /proc/$(systemctl show --value --property=MainPID k3s); cat cmdline; grep -az ^K3S_ environ"
    before = (await machine.run("sh", "-ec", show)).stdout
    assert "K3S_TOKEN" in before

    await machine.run("systemctl", "stop", "kairos")
    write_unit(machine, "k3s")
    machine.path(f"{UNITS}/k3s.service.env").write_text("")
    machine.path("/var/lib/rancher/k3s/server/cred/passwd").write_text("from a start without the worker token")
    await machine.run("sh", "-ec", "systemctl daemon-reload; systemctl restart k3s", timeout=90)
    assert (await machine.run("sh", "-ec", show)).stdout == before

    pid = ("systemctl", "show", "--property=MainPID,NRestarts", "k3s")
    running = (await machine.run(*pid)).stdout
    await machine.run("systemctl", "start", "kairos", timeout=90)
    await ready([Agent(machine)])
    assert ((await machine.run(*pid)).stdout, "NRestarts=0" in running) == (running, True)
    assert "Written by Kairos" in machine.path(f"{UNITS}/k3s.service").read_text()
