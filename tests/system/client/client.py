"""A client that uses a real cluster throughout an operation, as the owner's visitors do.

It requests a page through each node's Ingress. A pod on each node looks up a name, and writes rows into a PostgreSQL.
"""

import asyncio
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from kairos_testing.databases import CRASHES, postgresql_image, postgresql_programs
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError, Machine
from tests.system.client import objects
from tests.system.client.attempts import Kind, find_gaps, is_announced, parse, without_reboot
from tests.system.engines import provide_ingress
from tests.system.real_cluster import TIMEOUT, pods_on_failure

REQUEST_PAGES = str(Path(__file__).with_name("request_pages.py"))

CALM = 10.0
"""Seconds without a failure, before an operation and after it. What a command leaves unfinished shows in that time."""


def now():
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@dataclass
class Client:
    """`computer` requests the pages. A test updates `nodes` when machines come and go; the last has the database."""

    computer: Machine
    nodes: list[Machine]
    database: str
    reboots: dict[str, float] = field(default_factory=dict)

    @classmethod
    async def start(cls, distribution, kubectl, computer, nodes):
        """Deploy the applications. A backup must be taken afterwards, or its restore deletes them."""
        for node in nodes:
            await add_image(distribution, node)
        async with pods_on_failure(kubectl):
            await provide_ingress(distribution, kubectl)
            applications = (*objects.web_server(), *objects.database(nodes[-1].name))
            await eventually(lambda: kubectl.apply(*applications), TIMEOUT)
            self = cls(computer, list(nodes), (await kubectl.get("service", "sales"))["spec"]["clusterIP"])
            await self._query("CREATE TABLE IF NOT EXISTS sales (id text PRIMARY KEY)")
            await kubectl.apply(objects.requesting_pods(self.database))
            for workload in ("deployment/storefront", "daemonset/client"):
                await kubectl.run("rollout", "status", workload, timeout=TIMEOUT)
        return self

    @classmethod
    async def of(cls, cluster):
        nodes = [each.machine for each in cluster.agents]
        return await cls.start(cluster.distribution, cluster.kubectl, cluster.laptop, nodes)

    def expect_reboot(self, node):
        """Record that the present operation has turned this machine off, as its plan says."""
        self.reboots[node.name] = now()

    async def during(self, operation):
        """Await `operation()`, and return its result: the output of a command, with its plan.

        Fails on a lost write, on a database that was killed, and on a gap that the plan has not announced. Pages and
        names must answer when the command has ended.
        """
        output, problems = await self.watch(operation)
        assert not problems, "\n".join(problems)
        return output

    async def watch(self, operation):
        """Like `during`, but return the problems too. Prints the output and all gaps."""
        pages = {}
        try:
            for node in self.nodes:
                command = (sys.executable, "-IS", REQUEST_PAGES, node.ipv4, objects.HOST)
                pages[node] = await self.computer.start(*command, log=f"pages-{node.name}-{time.monotonic_ns()}")
            await self._until_calm(pages)
            crashes = await self._crashes()
            began = now()
            output = await operation()
            ended = now()
            print(f"{output}\nThe operation began at {time.ctime(time.time() - ended + began)}.", flush=True)
            await self._until_calm(pages)
        finally:
            for process in pages.values():
                await process.kill()

        attempts = self._attempts(pages, since=began)
        gaps = [gap for (kind, node), each in attempts.items() for gap in find_gaps(kind, node, each)]
        _report(attempts, gaps, began, ended)
        while self.reboots:
            gaps = without_reboot(gaps, *self.reboots.popitem())
        problems = [f"not announced: {gap.describe(began)}" for gap in gaps if not is_announced(gap, output)]
        late = [gap for gap in gaps if gap.kind is not Kind.WRITE and gap.ended > ended]
        problems += [f"after the command's success: {gap.describe(began)}" for gap in late]
        if lost := await self._lost_rows(pages):
            problems.append(f"the database has lost acknowledged rows: {lost}")
        if await self._crashes() != crashes:
            problems.append("the database was killed before it had shut down")
        return output, problems

    def _attempts(self, pages, since):
        logs = {(Kind.PAGE, node.name): process.log for node, process in pages.items()}
        for kind in (Kind.LOOKUP, Kind.WRITE):
            logs |= {(kind, node.name): node.path(f"{objects.LOGS}/{kind}") for node in pages}
        return {
            key: [each for each in parse(log.read_text(errors="replace")) if each.ended > since] if log.exists() else []
            for key, log in logs.items()
        }

    async def _until_calm(self, pages):
        async def check():
            for (kind, node), attempts in self._attempts(pages, since=now() - CALM).items():
                if not attempts or not all(each.is_answered for each in attempts):
                    raise LabError(f"{node}: the {kind} are not answered: {attempts[-3:]}")

        await asyncio.sleep(CALM)
        await eventually(check, TIMEOUT)

    async def _lost_rows(self, pages):
        writes = [each for (kind, _), each in self._attempts(pages, since=0).items() if kind is Kind.WRITE]
        acknowledged = {each.detail for attempts in writes for each in attempts if each.is_answered}
        return sorted(acknowledged.difference((await self._query("SELECT id FROM sales")).split()))

    async def _crashes(self):
        return await self._query(f"SELECT pg_read_file('{CRASHES}')")

    async def _query(self, statement):
        psql = (
            str(postgresql_programs() / "psql"),
            "-qAt",
            f"--host={self.database}",
            "--username=postgres",
            f"--command={statement}",
        )
        return (await eventually(lambda: self.nodes[-1].run(*psql, env={"PGCONNECT_TIMEOUT": "5"}), TIMEOUT)).stdout


async def add_image(distribution, machine):
    """Give a machine the image that the client's pods need."""
    await distribution.add_images(machine, "client", await asyncio.to_thread(postgresql_image, objects.POSTGRESQL))


def _report(attempts, gaps, began, ended):
    print(f"It took {ended - began:.0f} s.")
    for kind in Kind:
        made = [each for (its_kind, _), some in attempts.items() if its_kind is kind for each in some]
        failed = sum(not each.is_answered for each in made)
        longest = max((gap.seconds for gap in gaps if gap.kind is kind), default=0)
        slowest = max(each.ended - each.began for each in made if each.is_answered)
        print(f"{kind}: {failed} of {len(made)} failed; longest gap {longest:.1f} s; slowest answer {slowest:.1f} s")
    for gap in sorted(gaps, key=lambda gap: gap.began):
        print(f"  {gap.describe(began)}", flush=True)
