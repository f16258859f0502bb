"""Databases on real Kubernetes survive the loss of their disk, a move, and the loss of all machines."""

import asyncio
import re
import shutil
import time
from pathlib import Path

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.volumes import (
    AUDIT,
    BANK,
    application,
    claim_object,
    fetch_restic,
    import_host_image,
    volume_object,
)
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(2400)]

PYTHON = "/usr/bin/python3"
ROWS = 48_000  # 50 MB


async def settings():
    return {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}}


def path_of(name):
    return f"/var/lib/data/{name}"


async def deploy(cluster, name, agent, command, user=0):
    await asyncio.gather(*(import_host_image(each.machine) for each in cluster.agents))
    await agent.machine.run("install", "-d", "-m700", f"-o{user}", path_of(name))
    claim = claim_object(name, storageClassName="")
    await cluster.kubectl.apply(volume_object(name, agent.name, path_of(name)), claim, application(name, command, user))
    return await until_running(cluster, name, agent.name)


async def until_running(cluster, name, node=None, unless=None):
    """Return the pod of an application once it runs, on a given node or on any other than `unless`."""

    async def find():
        for pod in (await cluster.kubectl.get("pods", f"--selector=app={name}"))["items"]:
            is_placed = pod["spec"].get("nodeName") == node if node else pod["spec"].get("nodeName") != unless
            if is_placed and pod["status"]["phase"] == "Running" and "deletionTimestamp" not in pod["metadata"]:
                return pod
        raise LabError(f"{name} does not run: {await cluster.kubectl.run('get', 'pods,pv,pvc,events')}")

    return await eventually(find, TIMEOUT)


async def audit(cluster, pod):
    """Check the database in a running pod, and return its number of transfers."""

    async def run():
        return await cluster.kubectl.run("exec", pod["metadata"]["name"], "--", PYTHON, "-c", AUDIT, "/data/db")

    integrity, balance, transfers = (await eventually(run, TIMEOUT)).split()
    assert (integrity, balance) == ("ok", "0")
    return int(transfers)


async def has_grown(cluster, pod, transfers):
    if await audit(cluster, pod) <= transfers + 1:
        raise LabError("the pod does not write")


async def back_up(cluster, name):
    printed = await kairos(cluster.laptop, "volume", "backup", name)
    assert "inconsistent" not in printed
    print(printed)
    return re.match(r"Backup (\w+)", printed)[1]


def agent_of(cluster, pod):
    return next(each for each in cluster.agents if each.name == pod["spec"]["nodeName"])


async def destroy(cluster, agent, name):
    shutil.rmtree(agent.machine.path(path_of(name)))
    await agent.machine.power_off()
    cluster.workers.remove(agent)


async def test_sqlite_survives_a_move_and_a_dead_disk(forks):
    async with cluster_of(forks, 4, elects=False, p2p=await settings()) as cluster:
        first, second, _ = cluster.workers
        bank = f'exec {PYTHON} -c "$0" /data/db {ROWS} >>/data/acknowledged'
        pod = await deploy(cluster, "db", first, ["/bin/sh", "-c", bank, BANK])
        await audit(cluster, pod)

        printed = await kairos(cluster.laptop, "volume", "move", "db", second.name, "--yes")
        assert f"stays on {first.name} until you delete it: {path_of('db')}" in printed
        pod = await until_running(cluster, "db", second.name)
        transfers = await audit(cluster, pod)
        await eventually(lambda: has_grown(cluster, pod, transfers), TIMEOUT)
        before = first.machine.path(f"{path_of('db')}/acknowledged").read_text().split()
        after = second.machine.path(f"{path_of('db')}/acknowledged").read_text().split()
        assert len(after) > len(before) > 0
        assert after[: len(before)] == before
        assert int(after[len(before)]) > int(before[-1]), "the new pod has repeated an acknowledged transfer"

        backups = [await back_up(cluster, "db") for _ in range(20)]
        began = time.monotonic()
        await destroy(cluster, second, "db")
        await eventually(lambda: is_offline(cluster, second), TIMEOUT)
        await kairos(cluster.laptop, "volume", "restore", "db", "--yes")
        pod = await until_running(cluster, "db", unless=second.name)
        print(f"the pod runs again after {time.monotonic() - began:.0f} s")
        await audit(cluster, pod)

        for backup in backups:
            began, old = time.monotonic(), pod["metadata"]["uid"]
            printed = await kairos(cluster.laptop, "volume", "restore", "db", backup, "--replace-existing", "--yes")
            pod = await until_running(cluster, "db", unless=second.name)
            assert pod["metadata"]["uid"] != old
            print(f"{backup}: {await audit(cluster, pod)} transfers, after {time.monotonic() - began:.0f} s")
            shutil.rmtree(agent_of(cluster, pod).machine.path(re.search("until you delete it: (.*)", printed)[1]))


async def is_offline(cluster, agent):
    status = await cluster.masters[0].status()
    if any(each["name"] == agent.name and each["alive"] for each in status["machines"]):
        raise LabError(f"{agent.name} is still online")


POSTGRES = """
export PATH=$(echo /usr/lib/postgresql/*/bin):$PATH PGDATA=/data/pg PGHOST=/data PGDATABASE=postgres
[ -d $PGDATA ] || initdb --no-sync
rm -f $PGDATA/postmaster.pid
pg_ctl start --wait --timeout=600 --options="-k /data -h '' -c fsync=off"
[ -e /data/filled ] || { pgbench --initialize --scale=2 && touch /data/filled; }
pgbench --no-vacuum --client=2 --rate=100 --time=3600 &
trap 'pg_ctl stop --mode=fast; exit' TERM
wait
"""
BALANCES = (
    "select (select sum(abalance) from pgbench_accounts), (select sum(bbalance) from pgbench_branches), "
    "(select sum(tbalance) from pgbench_tellers), sum(delta), count(*) from pgbench_history"
)


async def audit_postgres(cluster, pod):
    """Check the tables, their indexes and pgbench's balances, and return the number of transactions."""

    async def run():
        script = (
            "export PATH=$(echo /usr/lib/postgresql/*/bin) PGHOST=/data PGDATABASE=postgres; [ -e /data/filled ] && "
        )
        script += f'pg_amcheck --install-missing --heapallindexed && psql -At -F" " -c "{BALANCES}"'
        found = (await cluster.kubectl.run("exec", pod["metadata"]["name"], "--", "sh", "-c", script)).split()
        if len(found) < 5:
            raise LabError("pgbench has not begun")
        return found

    *balances, transactions = await eventually(run, TIMEOUT)
    assert len(set(balances)) == 1
    return int(transactions)


async def test_postgresql_survives_a_dead_disk_and_then_the_loss_of_all_machines(forks, tmp_path):
    """Needs Debian's package postgresql on the host."""
    assert list(Path("/usr/lib/postgresql").glob("*/bin/pgbench")), "install the package postgresql"
    restic, export, file = await asyncio.to_thread(fetch_restic), tmp_path / "export", tmp_path / "cluster.age"
    async with cluster_of(forks, 3, elects=False, p2p=await settings()) as cluster:
        first = cluster.workers[0]
        pod = await deploy(cluster, "pg", first, ["/bin/sh", "-ec", POSTGRES], user=1000)
        before = await audit_postgres(cluster, pod)
        await back_up(cluster, "pg")
        began = time.monotonic()
        await destroy(cluster, first, "pg")
        await eventually(lambda: is_offline(cluster, first), TIMEOUT)
        await kairos(cluster.laptop, "volume", "restore", "pg", "--yes")
        pod = await until_running(cluster, "pg", unless=first.name)
        print(f"the pod runs again after {time.monotonic() - began:.0f} s")
        assert (restored := await audit_postgres(cluster, pod)) >= before

        await back_up(cluster, "pg")
        await kairos(cluster.laptop, "volume", "export", str(export))
        await kairos(cluster.laptop, "backup", "create")
        await kairos(cluster.laptop, "backup", "download", "--output", str(file))
        for repository in export.glob("default/pg/*"):
            plain = f'{restic} --no-cache -r {repository} --password-command "kairos volume password {repository}"'
            script = f"{plain} check --read-data && {plain} restore latest:/data --target /var/lib/plain"
            await cluster.laptop.run("sh", "-ec", script, env=KEY, timeout=TIMEOUT)
        assert cluster.laptop.path("/var/lib/plain/pg/PG_VERSION").stat().st_uid == 1000
        phrase = cluster.laptop.path(KEY["KAIROS_OPERATOR_KEY"]).read_text()

    async with cluster_of(forks, 2, elects=False, p2p=await settings(), phrase=phrase) as cluster:
        await asyncio.gather(*(import_host_image(each.machine) for each in cluster.agents))
        assert "default/pg is stranded" in await kairos(cluster.laptop, "restore", str(file), "--force", "--yes")
        await cluster.connect()
        await kairos(cluster.laptop, "volume", "restore", "pg", "--from", str(export), "--yes")
        assert await audit_postgres(cluster, await until_running(cluster, "pg")) >= restored


async def test_the_pod_of_a_cancelled_move_runs_again_with_its_data(forks):
    async with cluster_of(forks, 2, elects=False, p2p=await settings()) as cluster:
        [worker] = cluster.workers
        master = next(each for each in cluster.agents if each is not worker)
        ignores_sigterm = ["/bin/sh", "-c", "echo started >>/data/log; while :; do sleep 1; done"]
        before = await deploy(cluster, "db", worker, ignores_sigterm)
        await kairos(cluster.laptop, "volume", "move", "db", master.name, "--yes", "--no-wait", "--force")

        async def is_stopping():
            if "stopping the pods" not in await kairos(cluster.laptop, "status"):
                raise LabError("the move has not reached the pods")

        await eventually(is_stopping, TIMEOUT)
        printed = await kairos(cluster.laptop, "volume", "cancel", "db")
        assert "The move of default/db is cancelled" in printed
        assert "are ready" in printed
        pods = (await cluster.kubectl.get("pods", "--selector=app=db"))["items"]
        assert len(pods) == 1, "the new pod has started while the old one still ran"
        pod = pods[0]
        assert pod["metadata"]["uid"] != before["metadata"]["uid"]
        assert (pod["spec"]["nodeName"], pod["status"]["phase"]) == (worker.name, "Running")
        assert worker.machine.path(f"{path_of('db')}/log").read_text() == "started\n" * 2
        assert not list(master.machine.path(path_of("db")).parent.iterdir())
