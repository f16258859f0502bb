"""The pods of a drill reach nothing outside it, until it becomes the real cluster."""

import sys

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos, kairos_with_plan

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

FILE = "/var/lib/live.backup"
WEB = 8099
NFS = 2049


async def reached(cluster):
    """Return which connections to the laptop work: a pod's, and the node's to a web server and to NFS."""
    [node] = cluster.masters
    url = f"http://{cluster.laptop.ipv4}"
    found = {"pod"} if await cluster.in_pod(node, f"timeout 5 wget -Y off -qO- {url}:{WEB}/ || true") else set()
    for name, port in (("node", WEB), ("nfs", NFS)):
        if not (await node.machine.run("curl", "-sm5", "--noproxy", "*", f"{url}:{port}/", check=False)).code:
            found.add(name)
    return found


async def test_a_drill_is_isolated_until_it_becomes_the_real_cluster(forks):
    async with cluster_of(forks, 1) as live:
        await eventually(lambda: kairos(live.laptop, "backup", "create"), TIMEOUT)
        await kairos(live.laptop, "backup", "download", "--output", FILE)
        backup = live.laptop.path(FILE).read_bytes()
        phrase = live.laptop.path(KEY["KAIROS_OPERATOR_KEY"]).read_text()

    async with cluster_of(forks, 1, phrase=phrase) as drill:

        async def reaches_all():
            if (found := await reached(drill)) != {"pod", "node", "nfs"}:
                raise LabError(f"only these connections work: {found}")

        for port in (WEB, NFS):
            await drill.laptop.start(sys.executable, "-m", "http.server", "-d", "/usr/share/doc", str(port))
        await eventually(reaches_all, TIMEOUT)

        drill.laptop.path(FILE).write_bytes(backup)
        print(await kairos_with_plan(drill.laptop, "restore", FILE, "--force", "--drill"))
        await drill.connect()
        await drill.until_working()
        assert await reached(drill) == {"node"}

        print(await kairos_with_plan(drill.laptop, "restore", FILE))
        await eventually(reaches_all, TIMEOUT)
