"""The commands that `kairos doctor` prints for the findings of plugins work."""

from __future__ import annotations

import pytest
import yaml

from kairos_testing.agents import CONFIG, Network, install_engine, launch, until
from kairos_testing.k0s import install_fake_k0s
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Lab, Machine
from tests.system.applications.test_shares import SERVICE, objects
from tests.system.doctor.test_doctor_advice import NO_VPN, advice, cleared, follow_advice, run_advice
from tests.system.doctor.test_doctor_remedies import ready

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]


async def share_a_service(machine: Machine) -> None:
    machine.path("/run/db.yaml").write_text(SERVICE)
    await machine.run("k3s", "kubectl", "create", "-f", "/run/db.yaml")
    await machine.run("k3s", "kubectl", "label", "service", "db", "kairos.io/share=yes")


@pytest.mark.remedy("kairos name remove", "kubectl create", "kubectl label")
@pytest.mark.remedy("kairos forward")  # a workaround: the finding stays
async def test_doctor_advice_fixes_problems_with_dns_names_and_shared_services(lab: Lab) -> None:
    install_fake_k3s(lab.programs)
    home, shop, network = await lab.add("home-1"), await lab.add("shop-1"), Network.new(1)
    await ready(await launch([home], network, network_id="default", dns=True))  # a reserved name for a namespace
    await home.run("kairos", "name", "add", "shop-1", "10.1.0.50")
    await ready(await launch([shop], network, network_id="de"))  # a top-level domain
    await follow_advice(home, "names", "kairos name remove", NAME="shop-1")

    await share_a_service(shop)
    await follow_advice(home, "shares", "kubectl create")
    await objects(home, "endpointslices", "de", 1)

    await share_a_service(home)
    found = await advice(home, "shares", "kairos forward")
    values = {"NODE": "home-1", "PORT": "5432", "FILE": CONFIG, "IMAGE": "localhost/kairos"}
    manifest = await run_advice(shop, found, "kairos forward", **values)
    assert {"Deployment", "Service"} <= {each["kind"] for each in yaml.safe_load_all(manifest)}
    await home.run("k3s", "kubectl", "label", "service", "db", "kairos.io/share-")
    await cleared(home, "shares")


@pytest.mark.remedy("useradd")
async def test_doctor_advice_creates_the_missing_k0s_system_users(lab: Lab) -> None:
    install_fake_k0s(lab.programs)
    machine = await lab.add("node-1")
    agents = await launch([machine], Network.new(1), vpn=NO_VPN, plugins={"engine": "k0s"})
    await ready(agents)
    await machine.run("sh", "-ec", "userdel etcd; userdel kube-scheduler")
    await follow_advice(machine, "k0s users", "for u in")
    await ready(agents)


@pytest.mark.remedy("kairos backup create")
@pytest.mark.remedy("kairos backup download")  # a workaround: the finding stays
async def test_doctor_advice_fixes_failed_backups_and_a_missing_backup_copy(lab: Lab) -> None:
    """This test is idle for three minutes, because the master warns only after its third failure."""
    install_engine(lab)
    machine = await lab.add("node-1")
    agents = await launch([machine], Network.new(1), vpn=NO_VPN, backup={"interval": 10})
    await ready(agents)
    await machine.run("kairos", "backup", "create", timeout=90)
    [blobs] = machine.path("/var/lib/kairos/fleet").glob("*/blobs")
    work = f"/var/lib/kairos/fleet/{blobs.parent.name}/work"
    await machine.run("mount", "-t", "tmpfs", "-o", "ro,X-mount.mkdir", "none", work)
    await until(agents, lambda seen: "backups fail on" in seen[0]["verdict"]["message"], 300, "the warning")

    found = await advice(machine, "backup", "kairos backup download")
    await machine.run("sh", "-ec", f"mkdir /run/saved; cd /run/saved; {found['remedy'].rpartition(': ')[2]}")
    [saved] = machine.path("/run/saved").iterdir()
    assert saved.stat().st_size

    found = await advice(machine, "backup", "kairos backup create")
    await machine.run("umount", work)
    await run_advice(machine, found, "kairos backup create")
    for problem in ("backups fail", "too old"):
        await cleared(machine, "backup", problem)
