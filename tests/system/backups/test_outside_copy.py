"""The recovery phrase and the copy outside the cluster bring it back after all machines and the laptop are lost."""

import asyncio
import json
import shutil
from dataclasses import replace

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from tests.system.backups.test_restore import TIMEOUT, create, names

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

NAS = "/var/lib/nas"


def use_fetched_token(fleet: LabFleet) -> None:
    token = yaml.safe_load(fleet.laptop.machine.path(CONFIG).read_text())["p2p"]["network_token"]
    assert token != fleet.network.token
    fleet.network = replace(fleet.network, token=token)


@pytest.mark.smoke("outside copy")
async def test_the_outside_copy_brings_back_the_file_the_objects_the_names_and_the_guests(lab: Lab) -> None:
    old = await LabFleet.create(lab)
    master = await old.add("master")
    await master.start()
    await old.wait_until_ready()
    await create(master, "kept")
    await old.kairos("name", "add", "printer", "192.0.2.9")
    guest = ("phone", "--generate-key", "--allow=nodes:443", "--keepalive=25", "--via=master")
    await old.kairos("vpn", "peer", "add", *guest)
    command = ("backup", "mirror", NAS, "--config", CONFIG, "--yes")
    assert f"the directory {NAS} does not exist" in await old.kairos(*command, code=1)
    master.machine.path(NAS).mkdir()
    output = await old.kairos(*command)
    assert "p2p.offsite.cluster_file: *** -> ***" in output
    assert f"{NAS} has the cluster's file and the backup" in output
    assert f"Outside copy: less than a minute ago in {NAS}" in await old.kairos("backup", "list")

    laptop = Agent(await lab.add("new-laptop"))
    shutil.copytree(master.machine.path(NAS), laptop.machine.path(NAS))
    text = old.laptop.machine.path(CONFIG).read_text()
    await master.machine.power_off()
    await old.laptop.machine.power_off()

    new = LabFleet(lab, laptop, old.network)
    laptop.machine.path(KEY_FILE).parent.mkdir(exist_ok=True)
    assert "kairos operator recover" in await new.kairos("init", "--from", NAS, "--config", CONFIG, code=1)
    laptop.machine.path(KEY_FILE).write_text(old.network.operator_key)
    assert f"Then: kairos restore {NAS}" in await new.kairos("init", "--from", NAS, "--config", CONFIG)
    use_fetched_token(new)
    assert laptop.machine.path(CONFIG).read_text().strip() == text.replace(old.network.token, new.network.token).strip()
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    replacement = await new.add("replacement")
    await replacement.start()
    await new.wait_until_ready()
    said = await new.kairos("restore", NAS, "--yes")
    assert "The cluster is restored on replacement" in said
    assert f"Not restored: the outside copy, because no machine has mounted {NAS}" in said
    assert "kept" in await eventually(lambda: names(replacement, "namespaces"), TIMEOUT)
    assert "192.0.2.9" in await new.kairos("name", "list")
    assert "phone may reach: nodes:443" in await new.kairos("vpn", "peers")
    assert "PersistentKeepalive = 25" in await new.kairos("vpn", "peer", "show", "phone")
    assert "The WireGuard guest phone is back" in await new.kairos("restore", NAS, "--yes")


async def until_next_backup_is_copied(fleet: LabFleet, writer: Agent) -> None:
    created = await eventually(lambda: fleet.kairos("backup", "create", "--json"), TIMEOUT)
    backup = json.JSONDecoder().raw_decode(created)[0]["id"]
    script = (
        "from kairos_app.api.client import ApiClient; import json; print(json.dumps(ApiClient(None).get('backups')))"
    )

    async def is_copied() -> None:
        machines = json.loads((await writer.machine.run("python", "-c", script)).stdout)["offsite"]["machines"]
        if machines.get(writer.name, {}).get("backup") != backup:
            raise LabError(f"{writer.name} has not copied {backup}: {machines}")

    await eventually(is_copied, TIMEOUT)


@pytest.mark.thorough
async def test_only_masters_get_the_access_key_and_a_restored_master_continues_the_copy(lab: Lab) -> None:
    fleet = await LabFleet.create(lab)
    server = await SeaweedFS.start(await lab.add("provider"))
    master = await fleet.add("master")
    worker = await fleet.add("worker")
    await asyncio.gather(master.start(), worker.start())
    await fleet.wait_until_ready()
    await create(master, "kept")
    access_key, secret_key = credentials()
    place = (f"s3://{BUCKET}/home", "--endpoint", server.endpoint)
    command = ("backup", "mirror", *place, "--config", CONFIG, "--yes")

    fleet.environment |= {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": "wrong"}
    await fleet.kairos(*command, code=1)
    assert "No settings are applied" in await fleet.kairos("apply")
    fleet.environment["AWS_SECRET_ACCESS_KEY"] = secret_key
    output = await fleet.kairos(*command) + await fleet.kairos("apply") + await fleet.kairos("logs", "master")
    assert "has the cluster's file and the backup" in output
    assert secret_key not in output
    assert access_key not in output
    search = ("sh", "-c", f"grep -rlF {secret_key} /var/lib/kairos /var/log | xargs -r stat -c %a")
    assert set((await master.machine.run(*search)).stdout.split()) == {"600"}
    assert not (await worker.machine.run(*search)).stdout

    await master.machine.power_off()
    await worker.machine.power_off()
    await fleet.laptop.machine.power_off()
    laptop = Agent(await lab.add("new-laptop"))
    new = LabFleet(lab, laptop, fleet.network)
    new.environment = fleet.environment
    laptop.machine.path(KEY_FILE).parent.mkdir(exist_ok=True)
    laptop.machine.path(KEY_FILE).write_text(fleet.network.operator_key)
    await new.kairos("init", "--from", *place, "--config", CONFIG)
    use_fetched_token(new)
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    replacement = await new.add("replacement")
    await replacement.start()
    await new.wait_until_ready()
    await new.kairos("restore", *place, "--yes")
    assert "kept" in await eventually(lambda: names(replacement, "namespaces"), TIMEOUT)
    await until_next_backup_is_copied(new, replacement)
