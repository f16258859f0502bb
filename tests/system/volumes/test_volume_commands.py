"""The command before a backup, in real pods."""

import json

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.volumes import application, claim_object, import_host_image, volume_object
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos
from tests.system.volumes.test_volumes_kubernetes import path_of, settings, until_running

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(2400)]

SECRET = "hunter2"

FAILURES = [
    ({"command": f"echo {SECRET}; echo {SECRET} >&2; exit 3"}, "exit code 3"),
    ({"command": f"sleep 60 # {SECRET}", "timeout": "2s"}, "has not ended within 2 s"),
    ({"command": f'["/{SECRET}/sh", "-c", "true"]'}, "may lack the program"),
    ({"command": f'["dump", "{SECRET}"'}, "kairos.io/backup-command of the pod"),
    ({"command": "true", "container": SECRET}, "kairos.io/backup-container of the pod"),
]


async def test_a_dump_replaces_the_freeze_and_a_failure_is_reported_without_secrets(forks):
    async with cluster_of(forks, 2, elects=False, p2p=await settings()) as cluster:
        [worker] = cluster.workers
        await import_host_image(worker.machine)
        await worker.machine.run("mkdir", "-p", path_of("db"))
        workload = application("db", ["sleep", "3600"])
        workload["spec"]["template"]["metadata"]["annotations"] = {"kairos.io/backup-command": "true"}
        volume = volume_object("db", worker.name, path_of("db"))
        await cluster.kubectl.apply(volume, claim_object("db", storageClassName=""), workload)
        pod = (await until_running(cluster, "db", worker.name))["metadata"]["name"]

        async def back_up(**annotations):
            words = [
                f"kairos.io/backup-{key}={annotations[key]}" if key in annotations else f"kairos.io/backup-{key}-"
                for key in ("command", "container", "timeout")
            ]
            await cluster.kubectl.run("annotate", "--overwrite", "pod", pod, *words)
            done = await cluster.laptop.run("kairos", "volume", "backup", "db", env=KEY, timeout=TIMEOUT, check=False)
            return done.stdout + done.stderr

        async def is_known():
            rows = json.loads(await kairos(cluster.laptop, "volume", "list", "--json"))
            if [row["node"] for row in rows] != [worker.name]:
                raise LabError(f"the volume is not listed: {rows}")

        await eventually(is_known, TIMEOUT)
        noise = "yes | head -c 100000000; yes | head -c 10000000 >&2"
        await back_up(command=f"{noise}; echo once >> /data/dump")
        assert [(each["kind"], each["frozen_ms"]) for each in await backups(cluster)] == [("dump", 0)]
        await back_up(command='["sh", "-c", "echo list >> /data/dump"]', container="db", timeout="1m")
        await kairos(cluster.laptop, "volume", "fetch", "db", "dump", "--output", "/run/tmp/fetched")
        assert cluster.laptop.path("/run/tmp/fetched/dump").read_text() == "once\nlist\n"

        for annotations, reason in FAILURES:
            printed = await back_up(**annotations)
            assert reason in printed
            assert pod in printed
            assert SECRET not in printed + await kairos(cluster.laptop, "volume", "list")
            assert sum(each["kind"] == "dump" for each in await backups(cluster)) == 2


async def backups(cluster):
    return json.loads(await kairos(cluster.laptop, "volume", "list", "db", "--json"))
