"""`kairos k3s adoption STEP`, which `kairos deploy` runs over SSH. Each step prints one JSON document."""

from __future__ import annotations

import asyncio
import json
import socket
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import click
import yaml

from kairos_app.cli.group import CommandGroup
from kairos_core import EngineError
from kairos_core.yaml.parsers import load_yaml
from kairos_engine_k3s.adoption import backup, hand_back, objects, take_over, worker_token
from kairos_engine_k3s.adoption.installation import find_running
from kairos_engine_k3s.adoption.node import administrator, read_node
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.refusals import refusals_of_changes
from kairos_engine_k3s.adoption.survey import Survey, refuse, survey
from kairos_engine_k3s.binary import find_program
from kairos_engine_k3s.launch import HOME
from kairos_sdk.host.files import read_or_empty, write_file
from kairos_sdk.service.detection import detect_supervisor
from kairos_sdk.service.installed_files import Disk

RETURN_TIME = 180.0
"""Seconds in which a k3s that has just restarted should work again."""

_CONNECT_TIME = 10.0
_POLL = 2.0
_HEADER = """\
# Written by kairos deploy --adopt: the name, the flags and the variables that k3s had on this machine.
# After an edit, restart the service kairos.
"""


@click.group(cls=CommandGroup, hidden=True)
def adoption() -> None:
    """Run a step of `kairos deploy --adopt` or `--hand-back` on this machine."""


@adoption.command("survey")
@click.argument("settings", type=click.Path(path_type=Path))
@click.option("--resumed", is_flag=True, help="Wait for a k3s that is starting.")
def survey_command(settings: Path, *, resumed: bool) -> None:
    """Describe this machine's k3s, and write its Kairos settings to a file."""
    disk = Disk(HOME)
    if record := Record.read(disk):
        _print(record.summary | {"state": "confirmed" if record.confirmed else "taken"})
        return
    if disk.state().service:
        raise EngineError("Kairos runs its k3s already")
    found = asyncio.run(_repeated(lambda: _survey(disk), RETURN_TIME if resumed else 0))
    write_file(settings, (_HEADER + yaml.safe_dump(found.settings, sort_keys=False)).encode())
    _print(found.summary)


@adoption.command()
@click.argument("host")
@click.argument("port", type=int)
def reach(host: str, port: int) -> None:
    """Fail unless this machine reaches a server at its Node's address."""
    try:
        socket.create_connection((host, port), _CONNECT_TIME).close()
    except OSError as error:
        reason = error.strerror or "no answer"
        raise EngineError(
            f"it cannot reach port {port} of the server {host} ({reason}), where Kairos joins it"
        ) from None


@adoption.command("back-up")
def back_up() -> None:
    """Back up the cluster on this server."""
    disk = Disk(HOME)
    installation = asyncio.run(find_running(disk)).read(disk)
    _print(asyncio.run(backup.back_up(installation, disk)))


@adoption.command("take-over")
@click.argument("settings", type=click.Path(path_type=Path))
def take_over_command(settings: Path) -> None:
    """Give k3s to the agent, which must have the file SETTINGS."""
    disk = Disk(HOME)
    record = Record.read(disk)
    if record is None:
        found = asyncio.run(_repeated(lambda: _survey(disk), RETURN_TIME))  # the last server has just restarted
        if load_yaml(read_or_empty(settings)) != found.settings:
            raise EngineError(f"its k3s has changed since {settings} was written")
        record = take_over.prepare(found, asyncio.run(find_running(disk)).invocation, disk)
    take_over.take_over(record, disk)


@adoption.command()
def confirm() -> None:
    """Print whether k3s has restarted under Kairos, as the same Node. If so, record that."""
    disk = Disk(HOME)
    record = Record.read(disk)
    if record is None:
        raise EngineError("its k3s was not taken over")
    running = asyncio.run(find_running(disk))
    has_restarted = running.is_active and running.invocation != record.invocation and bool(disk.state().running)
    if has_restarted:
        launch = running.read(disk).launch
        node = asyncio.run(_repeated(lambda: read_node(launch, disk), RETURN_TIME))
        if node.name != record.summary["name"]:
            raise EngineError(f"its Node is {node.name} now, instead of {record.summary['name']}")
        take_over.confirm(record, disk)
    _print(has_restarted)


@adoption.command("check-hand-back")
def check_hand_back() -> None:
    """Fail if this machine's k3s cannot run without Kairos. Print what the other steps need to know."""
    disk = Disk(HOME)
    hand_back.check_hand_back(disk)
    state = disk.state()
    token = worker_token.own_token_digest(disk)
    _print({"data_directory": state.data_directory, "is_server": state.service == "k3s", "own_token": token})


@adoption.command("agent-token")
@click.argument("decision", type=click.Choice(["drop", "keep"]))
def agent_token(decision: str) -> None:
    """Record what the hand-back does with the agent token that Kairos has added."""
    worker_token.plan_drop(Disk(HOME), drops=decision == "drop")


@adoption.command("hand-back")
@click.option("--undo", is_flag=True, help="Restart k3s from its own files.")
def hand_back_command(*, undo: bool) -> None:
    """Leave a plain k3s, and wait until it works. If it does not, say why. The agent must be stopped."""
    disk = Disk(HOME)
    result = asyncio.run(hand_back.hand_back(disk, detect_supervisor(HOME), is_undo=undo))
    try:
        if find_program(disk.root):
            asyncio.run(_repeated(lambda: _check_works(disk), RETURN_TIME))
    except EngineError as error:
        _print({"result": result, "problem": str(error)})
    else:
        _print({"result": result})


@adoption.command("remove-objects")
def remove_objects() -> None:
    """On a server, delete Kairos' objects, and print their number. Elsewhere, do nothing."""
    disk = Disk(HOME)
    if find_program(disk.root) is None:  # a machine with the role `none`
        return
    launch = asyncio.run(find_running(disk)).read(disk).launch
    if launch.is_server:
        _print(asyncio.run(_repeated(lambda: objects.remove_objects(administrator(launch, disk)), RETURN_TIME)))


async def _survey(disk: Disk) -> Survey:
    running = await find_running(disk)
    installation = running.read(disk)
    found = await survey(installation, disk)
    refuse(refusals_of_changes(installation, running.unix_started, disk))
    return found


async def _check_works(disk: Disk) -> None:
    running = await find_running(disk)
    if not running.is_active or not (await read_node(running.read(disk).launch, disk)).is_ready:
        raise EngineError(f"{running.name}.service is still starting")


async def _repeated[T](attempt: Callable[[], Awaitable[T]], seconds: float) -> T:
    deadline = time.monotonic() + seconds
    while True:
        try:
            return await attempt()
        except EngineError:
            if time.monotonic() >= deadline:
                raise
        await asyncio.sleep(_POLL)


def _print(result: Any) -> None:
    click.echo(json.dumps(result))
