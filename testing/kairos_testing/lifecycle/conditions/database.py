"""The condition `database`: the objects are in an external database, which outlives all machines.

A restore then changes no object, and the undo of a minor upgrade needs the operator's dump. Two masters are enough, and
a drill starts no Kubernetes. No status, log or command may show the password.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.model import Database, Violation
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.world import World

PASSWORD = "Pw7of4theDatabase"


@asynccontextmanager
async def database(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """In half of the lives, only the first master's file has the URL, and later masters must inherit it."""
    if not isinstance(world.engine, FakeK3s):
        raise Violation("the condition `database` needs the fake k3s")
    file = world.new_path("database")
    world.model.database = Database(file=file)
    settings = world.master_settings if world.random.random() < 0.5 else world.settings
    settings["auto"] = {"ha": {"external_db": f"sqlite://{file}?password={PASSWORD}"}}
    yield partial(_password_stays_secret, world)


@asynccontextmanager
async def _password_stays_secret(world: World, move: Move) -> AsyncIterator[None]:
    """No status, no log of an agent and no output of a command has the password."""
    yield
    if PASSWORD in json.dumps(await world.laptop.get("status")):
        raise Violation("password_stays_secret: the status has the password of the database")
    for host in (*world.every_host, *world.guests):
        for log in sorted(host.machine.directory.glob("log/*")):
            if PASSWORD.encode() in log.read_bytes():
                raise Violation(f"password_stays_secret: {log.name} of {host.name} has the password of the database")
