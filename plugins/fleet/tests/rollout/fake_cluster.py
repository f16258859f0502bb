"""Rollouts on fake nodes: the real driver, the real commands and signed orders, with a fake action."""

import asyncio
import json
from base64 import b64decode, b64encode
from types import SimpleNamespace

from click.testing import CliRunner
from kairos_fleet import routes
from kairos_fleet.cli import rollout as commands
from kairos_fleet.client.rollouts import Options, Proposal, RolloutClient
from kairos_fleet.rollout.kinds import Action
from kairos_fleet.rollout.rules import Need
from kairos_fleet.rollout.state import TOPIC, decode

from kairos_app.api.client import Contact
from kairos_core import EngineError, KairosError, PeerId
from kairos_core.trust.signed_orders import OrderBook


def target_of(version):
    """Return a target in the format of applied settings, which the cluster's definition records."""
    return {"sha256": "0" * 64, "size": version}


class FakeAction(Action):
    """Sets a machine's version. `apply` waits for `gate`, and then raises `error` if there is one."""

    def __init__(self, name, log):
        self.name, self.log, self.version, self.error, self.gate = name, log, 1, None, asyncio.Event()
        self.gate.set()

    async def prepare(self, order):
        return Need.NOTHING if self.version == order.target["size"] else Need.DRAIN

    async def difference(self, target):
        return ""

    async def copies_in(self, target):
        return ()

    async def apply(self, order):
        self.log.append(self.name)
        await self.gate.wait()
        if self.error:
            raise self.error
        self.version = order.target["size"]

    async def revert(self, order):
        self.log.append(f"{self.name} back")


class Cluster:
    """The nodes, and fakes of the Kubernetes API (a drainer) and of the HTTP connection to the first node's API."""

    def __init__(self, network):
        self.network, self.until, self.loop = network, network.until, asyncio.get_running_loop()
        self.book, self.nodes = OrderBook(network.operator.peer_id, bytes(32)), []
        self.log, self.cordoned, self.blocked, self.webhook_is_down = [], set(), "", False

    async def add(self, name):
        node = await self.network.add(name)
        node.action, node.signed_values = FakeAction(name, self.log), self.book.signed_values
        node.engine.drainer = lambda: asyncio.sleep(0, self)
        self.network.topics.setdefault("peers", {})[node.peer] = {"kind": "node", "node": name}
        self.network.topics.setdefault("reports", {})[node.peer] = {"engine": "ready"}
        self.nodes.append(node)
        node.wake()
        return node

    async def drain_labelled(self, name, label):
        self.cordoned.add(name)
        if name == self.blocked:
            raise EngineError("cannot evict the pod default/web")

    async def labelled_nodes(self, label):
        return list(self.cordoned)

    async def uncordon(self, name, label):
        if self.webhook_is_down:
            raise EngineError("failed calling webhook")
        self.cordoned.remove(name)

    def catch_up(self):
        return Contact.CURRENT

    def status(self):
        return {**self.get("status"), "activities": []}

    def get(self, route):
        if route == "orders":
            orders = [{"signed": b64encode(each.raw)} for each in self.book.of("value").values()]
            keys = {"operator": str(self.book.operator), "former": [], "disagreement": None}
            return {**keys, "network": self.book.network.hex(), "orders": orders, "inherited": []}
        answer = routes.ROLLOUT_ROUTES[0].handler(SimpleNamespace(control=self.nodes[0]))
        return json.loads(asyncio.run_coroutine_threadsafe(answer, self.loop).result().body)

    def post(self, body, *_):
        plan = self.nodes[-1].fleet.drain_losses.describe([PeerId.parse(each) for each in body["peers"]])
        return {"done": True, "result": asyncio.run_coroutine_threadsafe(plan, self.loop).result()}

    def put(self, body, route):
        async def take():
            for each in body["orders"]:
                self.book.take(b64decode(each))
            self.nodes[0].wake()

        asyncio.run_coroutine_threadsafe(take(), self.loop).result()

    async def start(self, version=2, *, kind="settings", wait=True, **changes):
        """Start a rollout, and return its error message or ""."""

        def command():
            client, target = RolloutClient(self), target_of(version)
            previous = client.current_target(kind) or target_of(1)
            fields = {"machines": client.machines(), "target": target, "previous": previous, "is_lasting": True}
            client.start(
                Proposal(kind=kind, title=f"Set {version}", **fields | changes), Options(yes=True, no_wait=not wait)
            )

        try:
            await asyncio.to_thread(command)
        except KairosError as error:
            return str(error)
        return ""

    async def rollout(self, *arguments):
        """Run `kairos rollout`, and return its output and its error."""
        result = await asyncio.to_thread(CliRunner().invoke, commands.group, arguments)
        assert isinstance(result.exception, KairosError | None), result.output
        return f"{result.output}{result.exception or ''}"

    async def current_target(self):
        return await asyncio.to_thread(lambda: RolloutClient(self).current_target("settings"))

    def signed_order(self):
        [order] = self.book.of("value").values()
        return order

    def versions(self):
        return [node.action.version for node in self.nodes]

    def findings(self):
        return self.nodes[0].fleet.rollouts.examine()

    def rollout_status(self):
        return self.nodes[0].fleet.rollouts.summaries()[-1].status


def state_of(node):
    return decode(node.published(TOPIC).get(node.peer))
