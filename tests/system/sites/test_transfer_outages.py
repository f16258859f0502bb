"""Each kind of transfer over DSL, with ten minutes without the line in its middle, and a new address after them.

A test takes a quarter of an hour, and mostly waits, so run them side by side. `-s` shows what each has sent.
"""

import asyncio
import hashlib
import json
import os
import tarfile

import pytest

from kairos_sdk.transfers.meter import WAITING
from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.images import oci_archive
from kairos_testing.lab import Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.lab.lines import DSL, FIBRE
from kairos_testing.lab.site import Router
from kairos_testing.lifecycle.archives import build_name, write_tree
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

SIZE = 200_000_000
AGENT_SIZE = 50_000_000
K3S_SIZE = 70_000_000
OUTAGE = 600


class TwoSites(LabFleet):
    """A home on DSL, and an office on fibre."""

    @classmethod
    async def build(cls, internet, lab, *, laptop, router=Router.USUAL):
        sites = {
            "home": await internet.add_site(router, line=DSL),
            "office": await internet.add_site(router, line=FIBRE, lan="192.168.2"),
        }
        fleet = cls(lab, Agent(await sites[laptop].add("laptop")), Network.new(1, operator=True))
        fleet.internet = internet
        fleet.sites = sites
        fleet.home = sites["home"]
        fleet.environment["XDG_CACHE_HOME"] = "/var/log/cache"
        fleet.laptop.configure(fleet.network.cloud_config(disable_dht=False, site=laptop))
        fleet.laptop.machine.path(KEY_FILE).write_text(fleet.network.operator_key)
        fleet.laptop.process = await fleet.laptop.machine.start("kairos", "bridge", "--config", CONFIG)
        return fleet

    async def start_nodes(self, *sites, start=Agent.start, **p2p):
        """Start a master at the first site, and a worker at each further one."""
        for site in sites:
            node = Agent(await self.sites[site].add(f"node-{len(self.nodes) + 1}"))
            role = "worker" if self.nodes else "master"
            node.configure(self.network.cloud_config(disable_dht=False, site=site, role=role, **p2p))
            self.nodes.append(node)
            await start(node)
        await self.wait_until_ready(600)

    async def run(self, *arguments):
        done = await self.laptop.machine.run("kairos", *arguments, env=self.environment, timeout=2000)
        return done.stdout + done.stderr

    async def newest(self, kind):
        done = await self.laptop.machine.run("kairos", kind, "list", "--json", env=self.environment, timeout=300)
        return json.loads(done.stdout)[0]

    def write_image(self):
        layers = [{f"/{number}": os.urandom(SIZE // 3)} for number in range(3)]
        self.laptop.machine.path("/var/log/image.tar").write_bytes(oci_archive("shop:1", layers))
        return "/var/log/image.tar"

    def enlarge_backups(self):
        """Fill a file that each backup includes. The fake k3s would replace its database."""
        file = self.nodes[0].machine.path("/var/lib/rancher/k3s/server/cred/ipsec.psk")
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(os.urandom(SIZE))

    async def start_bucket(self):
        server = await SeaweedFS.start(await self.internet.add_public("provider"))
        access_key, secret_key = credentials()
        self.environment |= {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
        return f"s3://{BUCKET}/home", "--endpoint", server.endpoint

    async def interrupt(self, work, size=SIZE, direction="sent"):
        """Cut the home's line in the middle of some work, check the traffic, and return the work's result."""
        modem = self.home.modem
        before = getattr(modem, direction)
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(work)
            while getattr(modem, direction) - before < size / 2:
                assert not task.done(), task.result()
                await asyncio.sleep(0.5)
            print("The outage begins.", flush=True)
            await self.home.outage(OUTAGE)
            await self.home.redial(pause=0)
        ratio = (getattr(modem, direction) - before) / size
        print(task.result(), f"The line has carried {ratio:.3f} times the size.", sep="\n")
        assert 1 <= ratio <= 1.2
        return task.result()


def check_progress(output):
    before, waiting, after = output.partition(WAITING)
    assert "B/s, " in before
    assert waiting
    assert " left" in after


@pytest.mark.parametrize("path", ["direct", "relayed"])
async def test_a_push(internet, lab, path):
    router = Router.SYMMETRIC if path == "relayed" else Router.USUAL
    fleet = await TwoSites.build(internet, lab, laptop="home", router=router)
    if path == "relayed":  # a member of another cluster relays, and holds no image
        relay = Agent(await internet.add_public("cloud"))
        relay.configure(fleet.network.cloud_config(disable_dht=False, role="none", network_id="other"))
        await relay.start()
    await fleet.start_nodes("office", "office")
    check_progress(await fleet.interrupt(fleet.run("image", "push", fleet.write_image())))


async def test_the_spreading_of_an_image(internet, lab):
    async def spread():
        await fleet.run("image", "push", fleet.write_image())
        while "node-3" not in (holders := (await fleet.newest("image"))["holders"]):  # noqa: ASYNC110
            await asyncio.sleep(20)
        return holders

    fleet = await TwoSites.build(internet, lab, laptop="home")
    await fleet.start_nodes("home", "home", "office")
    await fleet.interrupt(spread())


async def install(agent):
    write_tree(agent.machine.path(f"/opt/kairos/{build_name(1)}"), build_name(1))
    agent.machine.path("/opt/kairos/current").symlink_to(build_name(1))
    await agent.machine.run("/opt/kairos/current/bin/kairos", "install", timeout=300)


async def test_an_upgrade_of_the_agent(forks, tmp_path):
    write_tree(tmp_path, build_name(2))
    (tmp_path / "ballast").write_bytes(os.urandom(AGENT_SIZE))
    async with Lab(forks=forks, systemd=True) as lab:
        install_engine(lab)
        fleet = await TwoSites.build(await Internet.start(lab), lab, laptop="home")
        await fleet.start_nodes("office", "office", start=install)
        archive = fleet.laptop.machine.path("/var/log/kairos.tar.gz")
        with tarfile.open(archive, "w:gz", compresslevel=0) as file:
            file.add(tmp_path, "kairos")
        digest = hashlib.sha256(archive.read_bytes()).hexdigest()
        upgrade = fleet.run("upgrade", "agent", "/var/log/kairos.tar.gz", "--sha256", digest, "--yes")
        check_progress(await fleet.interrupt(upgrade, AGENT_SIZE))


async def test_an_upgrade_of_kubernetes(forks):
    async def start(agent):
        await engine.install(agent.machine, engine.first_version)
        await agent.start()

    engine = FakeK3s()
    async with Lab(forks=forks, containers=True) as lab:  # a plain machine shares /usr/local/bin with the host
        fleet = await TwoSites.build(await Internet.start(lab), lab, laptop="home")
        await fleet.start_nodes("office", "office", start=start)
        version = engine.next_version(engine.first_version, is_minor=False)
        release = fleet.laptop.machine.path("/var/log/release")
        release.mkdir()
        for file in engine.release(version, release).iterdir():
            if file.name.startswith("sha256sum"):
                file.unlink()
            else:
                os.truncate(file, K3S_SIZE)
        upgrade = fleet.run("upgrade", "kubernetes", version, "--from", "/var/log/release", "--yes")
        check_progress(await fleet.interrupt(upgrade, K3S_SIZE))


async def test_the_copies_of_a_backup(internet, lab):
    async def copy():
        output = await fleet.run("backup", "create")
        while len((await fleet.newest("backup"))["copies"]) < 3:  # noqa: ASYNC110
            await asyncio.sleep(20)
        return output

    fleet = await TwoSites.build(internet, lab, laptop="home")
    await fleet.start_nodes("home", "office", "office", backup={"enable": False})
    fleet.enlarge_backups()
    await fleet.interrupt(copy())


async def test_the_download_of_a_backup(internet, lab):
    fleet = await TwoSites.build(internet, lab, laptop="office")
    await fleet.start_nodes("home", backup={"enable": False})
    fleet.enlarge_backups()
    await fleet.run("backup", "create")
    check_progress(await fleet.interrupt(fleet.run("backup", "download", "--output", "/var/log/backup.age")))


async def test_a_restore_at_another_site(internet, lab):
    fleet = await TwoSites.build(internet, lab, laptop="home")
    await fleet.start_nodes("home", "office", backup={"enable": False, "hold": False})
    fleet.enlarge_backups()
    await fleet.run("backup", "create")
    backup = (await fleet.newest("backup"))["id"]
    check_progress(await fleet.interrupt(fleet.run("restore", backup, "--to", "node-2", "--yes")))


@pytest.mark.parametrize("direction", ["up", "down"])
async def test_the_outside_copy(internet, lab, direction):
    fleet = await TwoSites.build(internet, lab, laptop="home")
    await fleet.start_nodes("home", backup={"enable": False})
    place = await fleet.start_bucket()
    fleet.enlarge_backups()
    mirror = fleet.run("backup", "mirror", *place, "--config", CONFIG, "--no-volumes", "--limit-mbit", "0", "--yes")
    if direction == "up":
        check_progress(await fleet.interrupt(mirror))
        return
    fleet.home.modem.use(FIBRE)
    await mirror
    fleet.home.modem.use(DSL)
    restore = fleet.run("restore", *place, "--backup", (await fleet.newest("backup"))["id"], "--yes")
    assert WAITING in await fleet.interrupt(restore, direction="received")
