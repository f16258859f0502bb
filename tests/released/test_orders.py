"""Today's commands and those of the last release give orders to the machines and the bridge of the other version."""

import json
import signal

import pytest

from kairos_core.trust.signed_orders import decode_order
from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

TODAY = "kairos"
TIMEOUT = 300
ENVIRONMENT = {"KAIROS_OPERATOR_KEY": KEY_FILE, "LOGNAME": "alice"}


class Site:
    """A master, a worker and a laptop."""

    @classmethod
    async def form(cls, lab, program):
        site = cls()
        install_engine(lab)
        network = Network.new(1, operator=True)
        site.master, site.worker, site.laptop = [Agent(await lab.add(name), program) for name in ("one", "two", "pc")]
        for node, role in ((site.master, "master"), (site.worker, "worker")):
            node.configure(network.cloud_config(role=role))
            await node.start()
        site.laptop.configure(network.cloud_config())
        site.laptop.machine.path(KEY_FILE).write_text(network.operator_key)
        nodes = [site.master, site.worker]
        await until(nodes, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "a cluster")
        return site

    async def start_bridge(self, program):
        def sees_both(seen):
            return sum(each["alive"] and each["engine"] == "ready" for each in seen[0]["machines"]) == 2

        self.laptop.process = await self.laptop.machine.start(program, "bridge", "--config", CONFIG, env=ENVIRONMENT)
        await until([self.laptop], sees_both, TIMEOUT, "the bridge's contact")

    async def run(self, program, line, code=0, on=None):
        machine = (on or self.laptop).machine
        done = await machine.run(program, *line.split(), env=ENVIRONMENT, check=False, timeout=TIMEOUT)
        assert done.code == code, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout if code == 0 else done.stderr

    def saved(self, kind):
        """Return the bodies of the orders on the master's disk, by subject."""
        [file] = self.master.machine.path("/var/lib/kairos").glob("orders-" + "?" * 8)
        orders = (decode_order(bytes.fromhex(line)) for line in file.read_text().split())
        return {order.subject: order.body for order in orders if order.kind == kind}

    async def administer(self, program):
        """Give orders of each kind that agents read, and check their effects."""
        await self.run(program, "name add shop 192.0.2.1")
        await self.run(program, "name add mail 192.0.2.2")
        await self.run(program, "name remove mail")
        assert "certificate" in await self.run(program, "get-kubeconfig")
        self.laptop.machine.path("/run/change.yaml").write_text("p2p: {backup: {interval: 600}}")
        assert "is complete" in await self.run(program, "apply /run/change.yaml --yes")
        await self.run(program, "role spare two")
        assert "every online member has the new secret" in await self.run(program, "rotate --yes")
        await self.run(program, "revoke two --yes --no-wait")

    async def assert_obeyed(self, program):
        def is_alone(seen):
            return [each["name"] for each in seen[0]["machines"] if each["kind"] == "node"] == ["one"]

        [status] = await until([self.master], is_alone, TIMEOUT, "the revocation")
        assert not status["drops"].get("bad_order")
        names = await self.run(program, "name list", on=self.master)
        assert ("shop" in names, "mail" in names) == (True, False)


async def test_machines_of_the_release_save_and_obey_todays_orders(release):
    async with Lab() as lab:
        site = await Site.form(lab, release)
        await site.start_bridge(TODAY)
        await site.administer(TODAY)
        await site.laptop.stop(signal.SIGKILL)
        [revocation] = site.saved("revoke").values()
        assert revocation["author"][0] == "alice@pc"
        await site.assert_obeyed(release)


async def test_a_laptop_of_the_release_administers_todays_machines(release):
    async with Lab() as lab:
        site = await Site.form(lab, TODAY)
        await site.start_bridge(release)
        await site.run(TODAY, "name add wiki 192.0.2.3")  # today's command through a bridge that still runs
        await site.run(TODAY, "name remove wiki")
        assert [body for subject, body in site.saved("value").items() if "wiki" in subject] == [{}]

        await site.laptop.machine.link.down()
        assert "the order was not given" in await site.run(TODAY, "role spare one", code=1)
        assert not [
            each for each in json.loads(await site.run(release, "operator orders --json")) if each["kind"] == "lead"
        ]
        await site.laptop.stop(signal.SIGTERM)
        await site.laptop.machine.link.up()

        await site.start_bridge(release)
        await site.administer(release)
        await site.assert_obeyed(TODAY)
