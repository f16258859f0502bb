"""Clusters of a real k3s or k0s with Debian's PostgreSQL and MariaDB, from `kairos deploy` to a rebuild."""

import asyncio
import json
from functools import partial

import pytest
import yaml

from kairos_testing.databases import PASSWORD, start_mariadb, start_postgresql
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import LabError
from kairos_testing.seaweedfs import SeaweedFS
from kairos_testing.ssh_site import TIMEOUT
from kairos_testing.volumes import claim_object, volume_object
from tests.system.deploy.test_tutorial import diagnosis_on_failure, provide_downloads
from tests.system.deploy.total_loss import (
    ACCESS_KEY,
    commands_below,
    keep_a_copy,
    lose_everything,
    recovery_phrase,
    type_in,
)

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(3600),
]

DIRECTORY = "/var/lib/rancher/data/shop"
KINDS = "namespaces,configmaps,secrets,serviceaccounts,services,deployments,persistentvolumeclaims"


@pytest.fixture
async def distribution():
    selected = await asyncio.to_thread(selected_distribution)
    if selected.engine == "kubeadm":
        pytest.skip("not run: kubeadm accepts no external database")
    return selected


async def deploy(site, distribution, names, **ha):
    """Deploy a cluster with these settings of `p2p.auto.ha`, and return the recovery phrase."""
    for name in names:
        await site.add(name)
    await provide_downloads(distribution, site)
    phrase = recovery_phrase(await site.sh(f"kairos init --nodes {len(names)} --yes"))
    file = site.file(".config/kairos/kairos.yaml")
    config = yaml.safe_load(file.read_text())
    config["p2p"].setdefault("auto", {})["ha"] = ha
    file.write_text(f"#cloud-config\n{yaml.safe_dump(config)}")
    await type_in(site, f"kairos deploy --yes {' '.join(f'pi@{name}' for name in names)}")
    return phrase


async def kubectl(site, arguments):
    """Return the output of kubectl on the laptop, as soon as the command works."""
    return (await eventually(partial(site.sh, f"kubectl --request-timeout=30s {arguments}"), TIMEOUT)).stdout


async def until_nodes(site, *, masters, workers):
    """Wait until Kubernetes has just this many nodes, all Ready. Return the machines that are masters and workers."""

    async def look():
        rows = [line.split() for line in (await kubectl(site, "get nodes --no-headers")).splitlines()]
        names = {row[0] for row in rows if "control-plane" in row[2]}
        if (len(names), len(rows)) != (masters, masters + workers) or any(row[1] != "Ready" for row in rows):
            raise LabError(f"the nodes are {rows}")
        return names

    names = await eventually(look, TIMEOUT)
    return [each for each in site.machines if each.name in names], [
        each for each in site.machines if each.name not in names
    ]


async def run_a_shop(site, node):
    await node.run("mkdir", "-p", DIRECTORY)
    container = {
        "name": "shop",
        "image": BUSYBOX,
        "command": ["sh", "-c", "trap exit TERM; sleep 86400 & wait"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}]}
    labels = {"app": "shop"}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    items = [
        volume_object("shop", node.name, DIRECTORY),
        claim_object("shop", volumeName="shop", storageClassName=""),
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"}, "spec": spec},
    ]
    site.file("shop.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    await kubectl(site, "apply --validate=false -f shop.json")
    await kubectl(site, "exec deploy/shop -- sh -c 'echo three orders > /data/orders'")


async def objects(site):
    """Return the UID of each object of the usual kinds. The passwords of nodes go with their machines."""
    items = json.loads(await kubectl(site, f"get {KINDS} --all-namespaces --output=json"))["items"]
    found = {(each["kind"], each["metadata"].get("namespace"), each["metadata"]["name"]): each for each in items}
    return {key: each["metadata"]["uid"] for key, each in found.items() if ".node-password." not in key[2]}


async def test_two_masters_with_postgresql_survive_the_loss_of_one_and_then_of_all_machines(distribution, site):
    url = await start_postgresql(await site.lab.add("database"))
    server = await SeaweedFS.start(await site.lab.add("provider"))
    async with diagnosis_on_failure(site):
        phrase = await deploy(site, distribution, ["pi-1", "pi-2", "pi-3"], external_db=url, master_nodes=1)
        masters, [worker] = await until_nodes(site, masters=2, workers=1)
        assert PASSWORD not in worker.path("/etc/kairos/kairos.yaml").read_text()
        await run_a_shop(site, worker)
        await eventually(partial(site.sh, "kairos volume backup shop"), TIMEOUT)
        await keep_a_copy(site, server)
        assert "The database was not tested" in await type_in(site, "kairos backup test")

        await masters[0].power_off()
        await kubectl(site, "create secret generic after-the-backup --from-literal=key=value")
        assert await kubectl(site, "exec deploy/shop -- cat /data/orders") == "three orders\n"
        before = await objects(site)

    # Two names return with other node passwords, and one is new.
    names = [masters[0].name, worker.name, "nuc-1"]
    site = await lose_everything(site, names, partial(provide_downloads, distribution))
    async with diagnosis_on_failure(site):
        recover, init, install, restore, connect = commands_below("Rebuild the cluster", site, server)
        await type_in(site, recover, "Recovery phrase", phrase)
        await type_in(site, init, *ACCESS_KEY)
        assert "Kubernetes starts only with" in await type_in(site, install)
        screen = await type_in(site, restore, *ACCESS_KEY, "Restore the cluster?", "y", "Restore default/shop", "y")
        assert "It restores no object" in screen
        assert "Not restored" not in screen
        assert PASSWORD not in screen
        await type_in(site, connect)
        await until_nodes(site, masters=2, workers=1)
        assert before.items() <= (await objects(site)).items()
        assert await kubectl(site, "get secret after-the-backup --output=jsonpath={.data.key}") == "dmFsdWU="
        assert await kubectl(site, "exec deploy/shop -- cat /data/orders") == "three orders\n"


async def test_one_master_forms_a_cluster_with_mariadb(distribution, site):
    database = await site.lab.add("database")
    url = await start_mariadb(database)
    async with diagnosis_on_failure(site):
        await deploy(site, distribution, ["pi-1"], external_db=url)
        [master], _ = await until_nodes(site, masters=1, workers=0)
        await run_a_shop(site, master)
        assert "The objects are in the external database" in await type_in(site, "kairos backup create")
    query = "SELECT DISTINCT name FROM k3s.kine WHERE name LIKE '/registry/deployments/%'"
    rows = await database.run("mariadb", "--no-defaults", "--host=127.0.0.1", "-uk3s", f"-p{PASSWORD}", "-e", query)
    assert "/registry/deployments/default/shop" in rows.stdout
    if distribution.engine == "k3s":
        query = "SELECT DISTINCT LEFT(value, 8) FROM k3s.kine WHERE name LIKE '/registry/secrets/%' AND value != ''"
        login = ("--no-defaults", "--host=127.0.0.1", "-uk3s", f"-p{PASSWORD}")
        assert (await database.run("mariadb", *login, "--skip-column-names", "-e", query)).stdout == "k8s:enc:\n"
