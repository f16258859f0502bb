"""The condition `adopted`: the cluster was a plain k3s, which Kairos has taken over.

Simulated machines have no SSH. So this module takes the place of `kairos deploy --adopt`, and runs its steps on them.

The owner has set up one server or three, and an agent. The seed chooses their tokens and node names, and puts each
setting into the unit, its variables or `config.yaml`. k3s must restart once on each machine, and the owner's objects,
Nodes and kubeconfig must stay. No life ends with a hand-back, because that needs systemd.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from random import Random

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.kubernetes_api import OBJECT_PREFIX, OBJECTS, ApiUnavailable
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.own_k3s import SERVER_DIRECTORY, Owner, OwnK3s
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.steps.objects import REPLICATION
from kairos_testing.lifecycle.world import World

AGE = 10.0
"""Seconds for which the cluster runs before Kairos comes. A younger one would count as created by Kairos."""

_DIRECTORY = "/etc/kairos"
_SETTINGS = f"{_DIRECTORY}/kairos_adopted.yaml"
_ROLE = f"{_DIRECTORY}/kairos_role.yaml"
_CREDENTIALS = ("tls/server-ca.crt", "tls/client-ca.crt", "token", "agent-token")


@asynccontextmanager
async def adopted(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """After the adoption, the operator may turn on failover, and may rotate the token of k3s."""
    if not isinstance(world.engine, FakeK3s):
        raise Violation("the condition `adopted` needs the fake k3s")
    adoption = _Adoption(world, world.engine)
    world.adoption = adoption.run
    yield adoption.masters_keep_the_credentials


class _Adoption:
    def __init__(self, world: World, engine: FakeK3s) -> None:
        self._world = world
        self._random = Random(world.random.random())
        self._owner = Owner(world, engine, self._random)
        self._credentials: dict[str, str] = {}

    async def run(self) -> None:
        world = self._world
        await self._owner.set_up()
        await self._create_objects()
        await asyncio.sleep(AGE)
        first = self._owner.machines[0]
        self._credentials = _credentials_of(first.host)
        before = await self._possessions()
        world.model.uid = (await self._owner.ask("GET", "/api/v1/namespaces/kube-system"))["metadata"]["uid"]
        await self._adopt(self._owner.machines)
        await check(world)
        self._require_starts(self._owner.machines, 2)
        if self._credentials["agent-token"] == self._credentials["token"]:
            self._credentials["agent-token"] = _credentials_of(first.host)["agent-token"]
        if self._credentials["agent-token"] == self._credentials["token"]:
            raise Violation("workers_get_no_server_token: the adopted cluster has no agent token")
        await self._require_credentials()
        after = await self._possessions()
        if changed := [f"{key} from {before[key]} to {after[key]}" for key in before if before[key] != after[key]]:
            raise Violation(f"adoption_changes_nothing: it has changed {'; '.join(changed)}")
        if self._random.random() < 0.3:
            await self._rotate_token()

    @asynccontextmanager
    async def masters_keep_the_credentials(self, move: Move) -> AsyncIterator[None]:
        """Every master has the owner's certificate authorities and tokens, also a new or a restored one."""
        yield
        await self._require_credentials()

    async def _require_credentials(self) -> None:
        for host in self._world.live:
            if (process := self._world.engine.running(host.machine)) and process.is_master:
                found = _credentials_of(host)
                if changed := [name for name in _CREDENTIALS if found[name] != self._credentials[name]]:
                    raise Violation(f"masters_keep_the_credentials: {host.name} has another {', '.join(changed)}")

    def _require_starts(self, machines: Sequence[OwnK3s], count: int) -> None:
        for host in (each.host for each in machines):
            if (found := len(self._world.engine.starts(host.machine))) != count:
                raise Violation(f"k3s_restarts_once: it has started {found} times on {host.name} instead of {count}")

    async def _create_objects(self) -> None:
        model = self._world.model
        for _ in range(2):
            name = f"{OBJECT_PREFIX}{self._world.number()}"
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"owner": "me"}}
            await self._owner.ask("POST", OBJECTS, body)
            model.contents = replace(model.contents, objects=model.contents.objects | {name})
        await asyncio.sleep(REPLICATION)

    async def _possessions(self) -> dict[str, object]:
        """Return what the owner sees with the first kubeconfig."""
        try:
            objects, nodes = [(await self._owner.ask("GET", path))["items"] for path in (OBJECTS, "/api/v1/nodes")]
        except ApiUnavailable as error:
            raise Violation(f"adoption_changes_nothing: the owner's kubeconfig fails: {error}") from None
        return {
            "the objects": [each for each in objects if each["metadata"]["name"].startswith(OBJECT_PREFIX)],
            "the Nodes": {
                each["metadata"]["name"]: (each["metadata"].get("uid"), each["status"]["addresses"]) for each in nodes
            },
        }

    async def _adopt(self, machines: Sequence[OwnK3s]) -> None:
        """Follow `Adoption.run` of the plugin deploy."""
        world = self._world
        servers = [each for each in machines if each.is_server]
        roles = ["master", "worker"] if len(servers) == 1 else ["master/clusterinit", *["master/ha"] * 2, "worker"]
        world.terminal.note("  the adoption begins")
        for each in machines:
            await each.adoption_step("survey", _SETTINGS, timeout=world.patience)
        for each, role in zip(machines, roles, strict=True):
            await self._install(each.host, role, servers=len(servers))
        for each, role in zip(machines, roles, strict=True):
            await world.until(f"the election has confirmed {each.host.name}", partial(_has_role, each.host, role))
        await servers[0].adoption_step("back-up", timeout=world.patience)
        for at, each in enumerate(machines):
            self._require_starts(machines[at:], 1)
            await self._take_over(each)
        for group in (servers, machines[len(servers) :]):
            for each in group:
                each.host.machine.path(_ROLE).unlink()
            await asyncio.gather(*(each.host.restart_agent() for each in group))
            for each in group:
                await world.until(f"{each.host.name} is ready without its role", partial(_is_ready, each.host))

    async def _install(self, host: Host, role: str, *, servers: int) -> None:
        """Start the agent with the settings that `kairos deploy --adopt` writes."""
        world = self._world
        k3s = world.engine.own_settings(with_shared=False).get("k3s", {})
        install = {**k3s.get("install", {}), "version": world.engine.first_version}
        masters = {"auto": {"ha": {"master_nodes": servers - 1}}} if servers > 1 else {}
        sections = {"k3s": {**k3s, "install": install}}
        host.machine.path(_ROLE).write_text(f"p2p:\n  role: {role}\n")
        host.config = _DIRECTORY
        nodes = len(self._owner.machines)
        await host.install(membership.file_of(world, sections, minimum_nodes=nodes, **masters))
        world.hosts[host.name] = host

    async def _take_over(self, machine: OwnK3s) -> None:
        world = self._world
        host = machine.host
        world.terminal.note(f"  {host.name} is taken over")
        await machine.adoption_step("take-over", _SETTINGS, timeout=world.longest_wait)
        await host.restart_agent()

        async def is_confirmed() -> bool:
            return await _is_ready(host) and await machine.adoption_step("confirm", timeout=world.longest_wait) is True

        await world.until(f"k3s has restarted under Kairos on {host.name}", is_confirmed)

    async def _rotate_token(self) -> None:
        """Follow stolen-machine.md."""
        world = self._world
        masters = await world.masters()
        self._random.shuffle(masters)
        world.terminal.note(f"  {masters[0].name}$ k3s token rotate")
        await masters[0].machine.run("k3s", "token", "rotate", "--new-token=the-next-password", timeout=world.patience)
        await asyncio.sleep(AGE * world.slowdown)
        for host in masters:
            (await world.terminal.attempt("engine", "restart", on=host)).require_success()
            await check(world)
        old = self._credentials["token"]
        new = f"{old.rpartition(':')[0]}:the-next-password"
        self._credentials = {name: new if text == old else text for name, text in self._credentials.items()}
        await self._require_credentials()


def _credentials_of(host: Host) -> dict[str, str]:
    found = dict.fromkeys(_CREDENTIALS, "")
    for name in _CREDENTIALS:
        with suppress(FileNotFoundError):
            found[name] = host.machine.path(f"{SERVER_DIRECTORY}/{name}").read_text().strip()
    return found


async def _has_role(host: Host, role: str) -> bool:
    status = await host.get("status")
    return bool(status and status["cluster_id"] and status["me"]["role"] == role)


async def _is_ready(host: Host) -> bool:
    status = await host.get("status")
    return bool(status and status["phase"] == "ready")
