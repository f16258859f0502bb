"""Asks several clusters at a time for their health, and formats the answers as a table."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from kairos_app.api.clusters import Cluster
from kairos_app.cli.output import format_columns
from kairos_each.connection import Connection
from kairos_each.health import Health, State
from kairos_each.waiting import reminding
from kairos_sdk.text import format_age

MAX_BRIDGES = 8
"""Clusters that are asked at a time. A higher value is faster for remote clusters, and each bridge takes 50 MB."""

MAX_STARTING = 3
"""Bridges that may be at the start of their search. Each then sends up to 12 datagrams in ten seconds to one node of
the public DHT, and libtorrent blocks an address for five minutes after 50."""

START_TIME = 12.0
"""Seconds after which a new bridge that still searches has slowed down its queries."""


async def ask_all(clusters: Sequence[Cluster]) -> list[Health]:
    """Return the health of each cluster, with the healthy ones last."""
    bridges = asyncio.Semaphore(MAX_BRIDGES)
    starting = asyncio.Semaphore(MAX_STARTING)
    answers: dict[Cluster, Health] = {}

    async def ask(cluster: Cluster) -> None:
        async with bridges, Connection(cluster) as connection:
            health = await _open_in_turn(connection, starting)
            if health.has_answered:
                health = replace(health, outside_copy_age_seconds=await connection.outside_copy_age())
            answers[cluster] = health

    with reminding(lambda: f"Checked {len(answers)} of {len(clusters)} clusters"):
        async with asyncio.TaskGroup() as tasks:
            for cluster in clusters:
                tasks.create_task(ask(cluster))
    return sorted((answers[each] for each in clusters), key=lambda health: list(State).index(health.state))


async def _open_in_turn(connection: Connection, starting: asyncio.Semaphore) -> Health:
    """Open a connection, and hold the semaphore until its bridge has searched for START_TIME seconds at most."""
    async with asyncio.TaskGroup() as tasks, starting:
        opening = tasks.create_task(connection.open())
        await connection.start_ended.wait()
        await asyncio.wait([opening], timeout=START_TIME)
    return opening.result()


def format_overview(answers: Sequence[Health]) -> str:
    """Return a table with one line for each cluster."""
    headers = ("NAME", "STATE", "READY", "KAIROS", "KUBERNETES", "OUTSIDE COPY", "PROBLEM")
    return format_columns(headers, [_row(each) for each in answers])


def _row(health: Health) -> tuple[str, ...]:
    age = health.outside_copy_age_seconds
    return (
        health.name,
        health.state,
        f"{health.ready}/{health.machines}" if health.machines else "",
        ",".join(health.kairos_versions),
        ",".join(health.kubernetes_versions),
        "" if age is None else format_age(age),
        health.problems[0].message if health.problems else "",
    )
