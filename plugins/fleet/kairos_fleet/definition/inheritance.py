"""Passes the settings that all masters share, with their secrets, from one master to another."""

from __future__ import annotations

import asyncio

from kairos_core import EngineState, JobHost, Stream
from kairos_fleet.definition.keeper import Definitions
from kairos_fleet.definition.master_settings import Table, decode, encode, public
from kairos_fleet.errors import FleetError
from kairos_fleet.messages import Message, ask

TRIES, PAUSE = 20, 0.5
"""How often a new master asks the others for their settings, and the seconds in between. They may not know it yet."""


async def ask_masters(host: JobHost, definitions: Definitions) -> Table | None:
    """Fetch the shared settings from the other masters. Return None if none of them keeps any. Raises FleetError."""
    for _ in range(TRIES):
        others = sorted((host.cluster.masters if host.cluster else frozenset()) - {host.me.peer})
        answers = await asyncio.gather(
            *(ask(host, peer, {"request": "master-settings"}) for peer in others if host.is_alive(peer)),
            return_exceptions=True,
        )
        tables = [decode(each.get("settings")) for each in answers if not isinstance(each, BaseException)]
        shared, known = definitions.current().shared, [each for each in tables if each is not None]
        if known:
            return next((each for each in known if public(each) == shared), known[0])
        if not others or not (tables or shared):
            return None
        await asyncio.sleep(PAUSE)
    if not shared:
        return None
    raise FleetError("no other master has sent the settings that all masters share. See: kairos status")


async def serve_master_settings(host: JobHost, definitions: Definitions, stream: Stream, request: Message) -> Message:
    """Give another master the shared settings, with their secrets. The answer is empty for any other machine."""
    observer = definitions.observer
    if host.cluster is None or not {stream.peer, host.me.peer} <= host.cluster.masters:
        return {}
    if not (observer.is_current or (host.cluster.has_data and host.engine_state is EngineState.READY)):
        return {}
    return {"settings": encode(await asyncio.to_thread(observer.master_settings.effective))}
