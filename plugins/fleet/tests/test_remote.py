"""Requests for another machine's log: who may read it, and what the answer contains."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterable
from types import SimpleNamespace

import pytest
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.remote import answer, relay
from kairos_fleet.remote.request import MAX_LINE, Query, to_sign
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import BackupSettings, FleetSettings

from kairos_app.cli.signing import Signer
from kairos_core import Identity, PeerId
from kairos_sdk.errors import OperationError

LOG, FOLLOW = Query(subject="engine", lines=100), Query(subject="engine", lines=100, follow=True)


class Service:
    """A Kubernetes service with these lines in its log. `readers` counts the open logs."""

    def __init__(self, node, lines: Iterable[str]) -> None:
        self.lines, self.readers = lines, 0
        node.engine.service = self.get

    async def get(self) -> Service:
        return self

    async def log(self, lines: int, *, follow: bool = False) -> AsyncIterator[str]:
        self.readers += 1
        try:
            for line in self.lines:
                yield line
            if follow:
                await asyncio.Event().wait()
        finally:
            self.readers -= 1


def signed(key: Identity, target: PeerId, caller: PeerId, challenge: str, query: Query = LOG) -> dict[str, str]:
    return {"query": query.encode(), "signature": key.sign(to_sign(target, caller, challenge, query.encode())).hex()}


async def begin(caller, target, query: Query = LOG) -> tuple[str, dict]:
    opened = await caller.fleet.remote.open(target.peer)
    message = signed(caller.network.operator, target.peer, caller.peer, opened["challenge"], query)
    return opened["session"], await caller.fleet.remote.ask(opened["session"], message)


async def read(caller, target, query: Query = LOG) -> list[str]:
    session, page = await begin(caller, target, query)
    items = page["items"]
    while not page["done"]:
        items += (page := await caller.fleet.remote.ask(session, {}))["items"]
    return items


@pytest.mark.parametrize("level", ["INFO", "WARNING"])
async def test_a_machine_sends_its_log_to_the_operator_and_records_the_access(network, caplog, level: str) -> None:
    caplog.set_level(level)
    laptop, node = await network.add("laptop"), await network.add("node")
    Service(node, lines := [f"{number}: {'ü' * 3000}" for number in range(100)])
    assert await read(laptop, node) == await read(node, node) == lines
    assert f"the operator reads the Kubernetes log from laptop ({laptop.peer})" in caplog.text
    assert {record.levelname for record in caplog.records if "the operator reads" in record.message} == {level}


async def test_the_error_for_an_unreachable_machine_has_its_name(network) -> None:
    laptop, node = await network.add("laptop"), await network.add("node-2")
    await node.stop()
    with pytest.raises(OperationError, match=r"^cannot connect to the agent of node-2, which may be restarting: "):
        await read(laptop, node)


@pytest.mark.parametrize("fault", ["key", "target", "caller", "challenge", "query", "unsigned", "no operator"])
async def test_a_log_request_with_a_missing_or_mismatched_signature_is_refused(network, caplog, fault: str) -> None:
    member, node, laptop = [await network.add(name) for name in ("member", "node", "laptop")]
    service, remote = Service(node, ["a line"]), member.fleet.remote
    earlier, opened = await remote.open(node.peer), await remote.open(node.peer)
    await remote.close(earlier["session"])
    right = {"key": network.operator, "target": node.peer, "caller": member.peer, "challenge": opened["challenge"]}
    wrong = {"key": member.identity, "target": member.peer, "caller": laptop.peer, "challenge": earlier["challenge"]}
    message = signed(**right | {name: value for name, value in wrong.items() if name == fault})
    message |= {"query": {"query": FOLLOW.encode()}, "unsigned": {"signature": None}}.get(fault, {})
    node.operator = None if fault == "no operator" else node.operator
    with pytest.raises(OperationError, match="not signed with the operator key"):
        await remote.ask(opened["session"], message)
    with pytest.raises(OperationError, match="has ended"):
        await remote.ask(opened["session"], {})
    assert service.readers == 0
    assert "refused a remote request from member" in caplog.text


@pytest.mark.parametrize(
    ("refused", "subject"),
    [
        ("logs", "agent"),
        ("logs", "engine"),
        ("logs", "bundle"),
        ("doctor", "doctor"),
        ("doctor", "bundle"),
        ("settings", "settings"),
    ],
)
async def test_a_machine_can_refuse_each_kind_of_request(network, refused: str, subject: str) -> None:
    laptop, node = await network.add("laptop"), await network.add("node")
    await node.stop()
    node._settings = FleetSettings(refuse=(refused,)), BackupSettings()
    await node.start()
    with pytest.raises(OperationError, match=f"p2p.fleet.refuse lists {refused}"):
        await read(laptop, node, Query(subject=subject))


async def test_a_log_has_no_secrets_and_no_long_lines(network) -> None:
    laptop, node = await network.add("laptop"), await network.add("node")
    key, container = [f"k3s: {'Zz' * 32}", "k3s: Tail=="], f"started {'ab' * 32}"
    Service(node, [*key, "ready", container, "password=hunter22", "x " * 1995 + "abcdef.0123456789abcdef" + " y" * 9])
    *lines, long = await read(laptop, node)
    assert lines == ["k3s: ***", "k3s: ***", "ready", container, "password=***"]
    assert (len(long), "abc" in long) == (MAX_LINE, False)


async def test_log_streams_are_limited_in_number_and_end_when_the_client_is_gone(network, monkeypatch) -> None:
    laptop, node = await network.add("laptop"), await network.add("node")
    service = Service(node, itertools.repeat("endless"))
    sessions = [(await begin(laptop, node, FOLLOW))[0] for _ in range(answer.MAX_RUNNING["logs"])]
    with pytest.raises(OperationError, match="too many"):
        await begin(laptop, node, FOLLOW)
    monkeypatch.setattr(relay, "IDLE", 0)
    await laptop.fleet.remote.ask(sessions.pop(), {})
    for session in sessions:
        await laptop.fleet.remote.close(session)
    await network.until(lambda: service.readers == node.fleet.remote.answers.running.total() == 0)


async def test_a_signed_request_to_follow_a_log_has_a_time_limit(network, monkeypatch) -> None:
    node = await network.add("node")
    Service(node, ["a line"])
    monkeypatch.setattr(answer, "LONGEST_ANSWER", 0.01)
    with pytest.raises(OperationError, match="Run the command again"):
        await read(node, node, FOLLOW)


@pytest.mark.parametrize(
    ("item", "error"),
    [
        (7, "not valid"),
        ({"bundle": "?"}, "not valid"),
        ({"bundle": "AAAA" * 50_000}, "too large"),
        (dict.fromkeys(("check", "verdict", "message", "remedy"), ""), "too large"),
    ],
    ids=["number", "no base64", "endless bundle", "endless findings"],
)
def test_the_command_rejects_an_invalid_or_endless_answer(item: object, error: str) -> None:
    key = Identity(bytes(32))
    page = {"session": "s", "challenge": "c", "caller": str(key.peer_id), "items": [item]}
    client = RemoteClient(Signer(SimpleNamespace(post=lambda *_: page, delete=lambda *_: None), None, key))
    machine = Machine(peer=key.peer_id, name="node")
    with pytest.raises(OperationError, match=error):
        client.doctor(machine, with_bundle=True)
    assert len(list(client.log(machine, LOG))) == LOG.lines


def test_a_machines_finding_has_all_keys_and_only_the_commands_that_its_remedy_shows() -> None:
    sent = {"code": "disk-full", "commands": ["kairos doctor", "reboot"]}
    key = Identity(bytes(32))
    texts = {"check": "disk", "verdict": "wrong", "message": "full", "remedy": "see: kairos doctor"}
    page = {"session": "s", "challenge": "c", "caller": str(key.peer_id), "items": [texts | sent], "done": True}
    client = RemoteClient(Signer(SimpleNamespace(post=lambda *_: page, delete=lambda *_: None), None, key))
    findings, _ = client.doctor(Machine(peer=key.peer_id, name="node"), with_bundle=False)
    assert findings == [texts | {"code": "disk-full", "subject": "", "commands": ["kairos doctor"]}]
