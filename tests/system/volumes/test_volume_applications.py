"""On real Kubernetes, a backup, a restore and a move concern the whole application, and end with its pods ready."""

import asyncio
import json
import re
import shutil
import time
from contextlib import suppress
from pathlib import Path

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.volumes import application, claim_object, import_host_image, volume_object
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos
from tests.system.volumes.test_volumes_kubernetes import BALANCES, agent_of, is_offline, settings, until_running

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(2400)]

IDLE = "trap exit TERM; sleep 99999 & wait"
HOST_NAME = "kubernetes.io/hostname"


def workload(name, script, claims, *, user=0, prefers=(), **pod_fields):
    """Return a Deployment that mounts each claim at /CLAIM."""
    deployment = application(name, ["/bin/sh", "-ec", script], user)
    pod = deployment["spec"]["template"]["spec"]
    pod["volumes"][:1] = [{"name": each, "persistentVolumeClaim": {"claimName": each}} for each in claims]
    container_of(deployment)["volumeMounts"][:1] = [{"name": each, "mountPath": f"/{each}"} for each in claims]
    if prefers:
        rule = {"matchExpressions": [{"key": HOST_NAME, "operator": "In", "values": prefers}]}
        preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": rule}]}
        pod["affinity"] = {"nodeAffinity": preferred}
    pod |= pod_fields
    return deployment


def container_of(deployment):
    return deployment["spec"]["template"]["spec"]["containers"][0]


async def pods_of(cluster, name):
    pods = (await cluster.kubectl.get("pods", f"--selector=app={name}"))["items"]
    return [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]


async def ready_pod(cluster, name):
    """Return the one pod of an application, which must be ready now."""
    [pod] = await pods_of(cluster, name)
    assert {"type": "Ready", "status": "True"} in [
        {key: each[key] for key in ("type", "status")} for each in pod["status"]["conditions"]
    ]
    return pod


async def failure_of(cluster, *words):
    done = await cluster.laptop.run("kairos", *words, env=KEY, timeout=TIMEOUT, check=False)
    assert done.code == 1, done.stdout
    return done.stderr


async def rows(cluster):
    return {row["claim"]: row for row in json.loads(await kairos(cluster.laptop, "volume", "list", "--json"))}


async def lose(cluster, agent):
    await agent.machine.power_off()
    cluster.workers.remove(agent)
    await eventually(lambda: is_offline(cluster, agent), TIMEOUT)


TOOLS = "export PATH=$(echo /usr/lib/postgresql/*/bin):$PATH PGDATA=/pg-data/pg PGHOST=/pg-cache PGDATABASE=postgres"
POSTGRES = f"""{TOOLS}
[ -d $PGDATA ] || initdb --no-sync --waldir=/pg-wal/wal --wal-segsize=1
rm -f $PGDATA/postmaster.pid /pg-cache/.s.*
pg_ctl start --wait --timeout=600 --options="-k /pg-cache -h '' -c fsync=off -c min_wal_size=32MB -c max_wal_size=32MB"
[ -e /pg-data/filled ] || {{ pgbench --initialize --scale=2 && touch /pg-data/filled; }}
pgbench --no-vacuum --client=2 --rate=100 --time=3600 &
while sleep 1; do psql -qc checkpoint; done &
trap 'pg_ctl stop --mode=fast; exit' TERM
wait
"""
"""A checkpoint in each second recycles the log, so two claims from different moments do not fit together."""


async def start_postgresql(cluster, node):
    """Run pgbench on a node, with the data and the log on two claims. A third claim has no backups."""
    names = ("pg-data", "pg-wal", "pg-cache")
    deployment = workload("pg", POSTGRES, names, user=1000, prefers=[node])
    has_begun = f"{TOOLS}; [ $(psql -Atc 'select count(*) from pgbench_history') -gt 0 ]"
    probe = {"exec": {"command": ["sh", "-c", has_begun]}, "periodSeconds": 2, "timeoutSeconds": 20}
    container_of(deployment)["readinessProbe"] = probe
    claims = list(map(claim_object, names))
    claims[-1]["metadata"]["annotations"] = {"kairos.io/backup": "no"}
    await cluster.kubectl.apply(deployment, *claims)
    await cluster.kubectl.run("wait", "--for=condition=Available", "deploy/pg", "--timeout=300s", timeout=TIMEOUT)


async def audit(cluster, pod):
    """Check the tables, their indexes and pgbench's balances, and return the number of transactions."""
    script = f'{TOOLS}; pg_amcheck --install-missing --heapallindexed && psql -At -F" " -c "{BALANCES}"'
    printed = await cluster.kubectl.run("exec", pod["metadata"]["name"], "--", "sh", "-c", script, timeout=TIMEOUT)
    *balances, transactions = printed.split()
    assert (len(balances), len(set(balances))) == (4, 1)
    return int(transactions)


async def test_postgresql_on_two_claims_starts_from_every_backup_and_survives_a_dead_disk(forks):
    """Needs Debian's package postgresql on the host."""
    assert list(Path("/usr/lib/postgresql").glob("*/bin/pgbench")), "install the package postgresql"
    async with cluster_of(forks, 3, elects=False, p2p=await settings()) as cluster:
        await asyncio.gather(*(import_host_image(each.machine) for each in cluster.agents))
        await start_postgresql(cluster, cluster.workers[0].name)

        backups = []
        for _ in range(10):
            print(printed := await kairos(cluster.laptop, "volume", "backup", "pg-data"))
            assert ("inconsistent" in printed, "break" in printed) == (False, False)
            [(name, _), (same, _)] = re.findall(r"Backup (\w+) .* of default/pg-(data|wal) ", printed)
            assert name == same
            backups.append(name)

        transactions = []
        for name in backups:
            printed = await kairos(cluster.laptop, "volume", "restore", "pg-wal", name, "--replace-existing", "--yes")
            transactions.append(await audit(cluster, pod := await ready_pod(cluster, "pg")))
            for path in re.findall("until you delete it: (.*)", printed):
                shutil.rmtree(agent_of(cluster, pod).machine.path(path))
        print("transactions:", transactions)

        # The disk dies, and its machine goes on.
        before, owner = await audit(cluster, pod), agent_of(cluster, pod)
        await kairos(cluster.laptop, "volume", "backup", "pg-data")
        await owner.machine.run("mount", "-t", "tmpfs", "-o", "size=4k,ro", "dead", "/opt/local-path")
        other = next(each for each in cluster.workers if each is not owner)
        await kairos(cluster.laptop, "volume", "restore", "pg-data", "--to", other.name, "--yes")
        assert await audit(cluster, await ready_pod(cluster, "pg")) >= before

        # The disk dies with its machine.
        before = await audit(cluster, await ready_pod(cluster, "pg"))
        await kairos(cluster.laptop, "volume", "backup", "pg-data")
        await owner.machine.run("umount", "/opt/local-path")
        await lose(cluster, other)
        began = time.monotonic()
        print(printed := await kairos(cluster.laptop, "node", "remove", other.name, "--yes"))
        print(f"the pod is ready after {time.monotonic() - began:.0f} s")
        assert "The pods of Deployment default/pg are ready" in printed
        assert await audit(cluster, await ready_pod(cluster, "pg")) >= before


WRITER = "trap exit TERM; while :; do cat /proc/sys/kernel/random/uuid >>/{}/log; sleep 0.2; done"


async def test_moves_and_copies_of_the_applications_that_people_run(forks):
    async with cluster_of(forks, 2, elects=False, p2p=await settings()) as cluster:
        await asyncio.gather(*(import_host_image(each.machine) for each in cluster.agents))
        [target], [source] = cluster.masters, cluster.workers
        await move_with_a_budget_and_sub_paths(cluster, source, target)
        await move_against_gitops(cluster, source, target)
        await restore_a_pod_that_names_its_node(cluster, source, target)
        await back_up_within_a_liveness_probe(cluster)
        await back_up_with_a_dump(cluster)


async def move_with_a_budget_and_sub_paths(cluster, source, target):
    deployment = workload("blog", WRITER.format("blog-db"), ["blog-db", "blog-files"], prefers=[source.name])
    container_of(deployment)["volumeMounts"][0]["subPath"] = "mysql"
    budget = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "blog"}}
    budget["spec"] = {"minAvailable": 1, "selector": deployment["spec"]["selector"]}
    await cluster.kubectl.apply(deployment, budget, claim_object("blog-db"), claim_object("blog-files"))
    await until_running(cluster, "blog", source.name)
    printed = await kairos(cluster.laptop, "volume", "move", "blog-files", target.name, "--yes")
    assert ("Its pods paused" in printed, "inconsistent" in printed) == (True, False)
    assert (await ready_pod(cluster, "blog"))["spec"]["nodeName"] == target.name
    path = (await rows(cluster))["default/blog-db"]["path"]
    old, new = (each.machine.path(f"{path}/mysql/log").read_text() for each in (source, target))
    assert old
    assert new.startswith(old)

    await kairos(cluster.laptop, "volume", "restore", "blog-db", "--into", "look", "--yes")
    look = (await rows(cluster))["default/look"]
    [agent] = [each for each in cluster.agents if each.name == look["node"]]
    assert agent.machine.path(f"{look['path']}/mysql/log").read_text().startswith(old)


async def move_against_gitops(cluster, source, target):
    path = "/var/lib/data/notes"
    source.machine.path(path).mkdir(parents=True)
    volume = volume_object("notes", source.name, path)
    volume["metadata"]["name"] = "notes-disk"
    await cluster.kubectl.apply(
        volume, claim_object("notes", storageClassName=""), workload("notes", WRITER.format("notes"), ["notes"])
    )
    await until_running(cluster, "notes", source.name)
    phases = set()

    async def heal():
        while True:
            phases.add((await cluster.kubectl.get("pvc", "notes"))["status"]["phase"])
            with suppress(LabError):  # the volume or its placeholder exists
                await cluster.kubectl.run("create", "-f", "/run/tmp/volume.json")

    cluster.laptop.path("/run/tmp/volume.json").write_text(json.dumps(volume))
    healing = asyncio.create_task(heal())
    try:
        await kairos(cluster.laptop, "volume", "move", "notes", target.name, "--yes")
    finally:
        healing.cancel()
    assert phases - {"Pending"} == {"Bound"}
    assert (await ready_pod(cluster, "notes"))["spec"]["nodeName"] == target.name
    old, new = (each.machine.path(f"{path}/log").read_text() for each in (source, target))
    assert new.startswith(old)

    await cluster.kubectl.run("delete", "pv", "notes-disk", "--wait=false")
    await cluster.kubectl.run("patch", "pv", "notes-disk", "--type=merge", '--patch={"metadata":{"finalizers":null}}')

    async def require_lost():
        if "is Lost" not in ((await rows(cluster))["default/notes"]["problem"] or {}).get("reason", ""):
            raise LabError("the claim is not reported")

    await eventually(require_lost, TIMEOUT)


async def restore_a_pod_that_names_its_node(cluster, source, target):
    path = "/var/lib/data/pinned"
    source.machine.path(path).mkdir(parents=True)
    source.machine.path(f"{path}/file").write_text("precious")
    deployment = workload("pinned", IDLE, ["pinned"], nodeName=source.name)
    claim = claim_object("pinned", storageClassName="")
    await cluster.kubectl.apply(volume_object("pinned", source.name, path), claim, deployment)
    await until_running(cluster, "pinned", source.name)
    await kairos(cluster.laptop, "volume", "backup", "pinned")
    source.machine.path(f"{path}/file").unlink()
    await kairos(cluster.laptop, "volume", "restore", "pinned", "--yes")
    pod = await ready_pod(cluster, "pinned")
    assert await cluster.kubectl.run("exec", pod["metadata"]["name"], "--", "cat", "/pinned/file") == "precious"

    selecting = {"spec": {"template": {"spec": {"nodeName": None, "nodeSelector": {HOST_NAME: source.name}}}}}
    await cluster.kubectl.run("patch", "deploy/pinned", "--type=merge", f"--patch={json.dumps(selecting)}")
    said = await failure_of(cluster, "volume", "move", "pinned", target.name, "--force", "--yes")
    assert re.search("is in place, but Deployment default/pinned is not ready: .*0/2 nodes are available", said)

    await kairos(cluster.laptop, "volume", "move", "pinned", source.name, "--yes")
    assert "stay Pending" in await kairos(cluster.laptop, "volume", "move", "pinned", target.name, "--yes")
    selecting["spec"]["template"]["spec"]["nodeSelector"] = {HOST_NAME: target.name}
    await cluster.kubectl.run("patch", "deploy/pinned", "--type=merge", f"--patch={json.dumps(selecting)}")
    await until_running(cluster, "pinned", target.name)


async def back_up_within_a_liveness_probe(cluster):
    script = """truncate -s 12G /large/table; /usr/bin/python3 -m http.server 8000 -d /usr/share/misc 2>/dev/null &
    trap exit TERM; while :; do date | dd of=/large/table conv=notrunc status=none; sleep 0.5; done"""
    deployment = workload("large", script, ["large"])
    container_of(deployment)["livenessProbe"] = {"httpGet": {"port": 8000}, "periodSeconds": 2, "failureThreshold": 3}
    container_of(deployment)["startupProbe"] = {"httpGet": {"port": 8000}, "periodSeconds": 1, "failureThreshold": 300}
    await cluster.kubectl.apply(deployment, claim_object("large"))
    await cluster.kubectl.run("wait", "--for=condition=Available", "deploy/large", "--timeout=300s", timeout=TIMEOUT)
    assert "than its pod's liveness probe allows (4 s)" in await kairos(cluster.laptop, "volume", "backup", "large")
    assert (await ready_pod(cluster, "large"))["status"]["containerStatuses"][0]["restartCount"] == 0
    await cluster.kubectl.run("delete", "deploy/large", "pvc/large", "--wait=false")


async def back_up_with_a_dump(cluster):
    deployment = workload("shop", WRITER.format("shop"), ["shop"])
    deployment["spec"]["template"]["metadata"]["annotations"] = {"kairos.io/backup-command": "echo dump >/shop/dump"}
    await cluster.kubectl.apply(deployment, claim_object("shop"))
    pod = await until_running(cluster, "shop")
    printed = await kairos(cluster.laptop, "volume", "backup", "shop")
    assert ("in place of the freeze" in printed, "paused" in printed) == (True, False)
    await kairos(cluster.laptop, "volume", "fetch", "shop", "dump", "--output", "/run/tmp/fetched")
    assert cluster.laptop.path("/run/tmp/fetched/dump").read_text() == "dump\n"

    await cluster.kubectl.run(
        "annotate", "--overwrite", "pod", pod["metadata"]["name"], "kairos.io/backup-command=exit 7"
    )
    assert re.search("is incomplete: .* exit code 7", await failure_of(cluster, "volume", "backup", "shop"))
    assert "is incomplete" in await failure_of(cluster, "volume", "restore", "shop", "--yes")


async def test_a_lost_replica_comes_back_on_a_node_without_its_twin(forks):
    async with cluster_of(forks, 3, elects=False, p2p=await settings()) as cluster:
        await asyncio.gather(*(import_host_image(each.machine) for each in cluster.agents))
        first, doomed, free = cluster.masters[0], *cluster.workers
        deployment = workload("replica", IDLE, ["store"], prefers=[first.name, doomed.name])
        spec, pod = deployment["spec"], deployment["spec"]["template"]["spec"]
        del pod["volumes"][0], spec["strategy"]
        apart = [{"labelSelector": spec["selector"], "topologyKey": HOST_NAME}]
        pod["affinity"]["podAntiAffinity"] = {"requiredDuringSchedulingIgnoredDuringExecution": apart}
        claim = {"metadata": {"name": "store"}, "spec": claim_object("store")["spec"]}
        spec |= {"replicas": 2, "volumeClaimTemplates": [claim]}
        await cluster.kubectl.apply(deployment | {"kind": "StatefulSet"})
        await until_running(cluster, "replica", first.name)
        lost = (await until_running(cluster, "replica", doomed.name))["metadata"]["name"]
        await kairos(cluster.laptop, "volume", "backup", f"store-{lost}")
        await lose(cluster, doomed)
        printed = await kairos(cluster.laptop, "node", "remove", doomed.name, "--yes")
        assert "The pods of StatefulSet default/replica are ready" in printed
        assert {pod["spec"]["nodeName"] for pod in await pods_of(cluster, "replica")} == {first.name, free.name}
