"""`kairos backup` against real agents in this process, over TLS on loopback. Only Kubernetes is a fake."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from kairos_fleet.backup import master
from kairos_fleet.backup.packing import unpack
from kairos_fleet.cli.backup import group
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.files import file_digest
from kairos_fleet.job import fleet_of

from kairos_app.api.client import ApiClient
from kairos_app.api.metrics import scrape
from kairos_app.api.server import Listen, serving
from kairos_app.control.agent_control import AgentControl
from kairos_core import KairosError, __version__
from kairos_core.agent import assembly
from kairos_core.agent.agent import Node
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_sdk.blobs.store import Blob
from kairos_testing.agents import Network
from kairos_testing.database_files import read_database
from kairos_testing.engines import FakeCluster, FakeEngine
from kairos_testing.ports import free_port

MANUAL = Path(__file__).parents[3] / "docs/how-to/backup.md"
SECRET = "the password of the database"


class Agents:
    def __init__(self, directory: Path, network: Network) -> None:
        self.directory, self.network = directory, network
        self.nodes: dict[str, Node] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}
        self.ports: list[int] = []

    async def start(self, name: str, role: str) -> None:
        self.ports.append(free_port())
        text = self.network.cloud_config(
            sections={"hostname": name},
            role=role,
            peers=[f"127.0.0.1:{port}" for port in self.ports[:-1]],
            transport={"port": self.ports[-1]},
            plugins={"discovery": [], "networks": [], "jobs": ["fleet"]},
            vpn={"create": False, "use": False},
            apps={"private": False},  # leave this machine's firewall alone
        )
        plugins, run, is_serving = load_plugins(), self.directory / name / "run", asyncio.Event()
        config = parse_config([(name, text)], plugins.sections())
        node = Node(config, plugins, self.directory / name / "state", "operator" if role == "none" else "node")

        async def serve(node: Node) -> None:
            async with serving(AgentControl(node), Listen(run / "api.sock", None, run / "api.token")):
                is_serving.set()
                await asyncio.Future()

        self.nodes[name], self.tasks[name] = node, asyncio.create_task(node.run(serve))
        await is_serving.wait()

    async def stop(self, name: str) -> None:
        task = self.tasks.pop(name)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    def api(self, name: str) -> str:
        return f"unix://{self.directory}/{name}/run/api.sock"

    def control(self, name: str) -> AgentControl:
        return AgentControl(self.nodes[name])

    async def backup(self, name: str, *words: object) -> Result:
        return await asyncio.to_thread(CliRunner().invoke, group, [*map(str, words), "--api", self.api(name)])

    async def wait_for(self, name: str, fact: str) -> None:
        await until(lambda: fact in self.control(name).status().facts.get("backup", ""))


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.1)


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch):
    directory, kubernetes, make_parts = tmp_path_factory.mktemp("f"), FakeCluster(), assembly.make_parts
    kubernetes.objects["secret"] = SECRET

    def with_fake_engine(*arguments: object) -> assembly.Parts:
        parts = make_parts(*arguments)
        parts.engine = parts.engine and FakeEngine(kubernetes)
        return parts

    monkeypatch.setattr(assembly, "make_parts", with_fake_engine)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    monkeypatch.setattr(master, "LOOK", 0.2)
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", str(directory / "operator.key"))
    monkeypatch.chdir(directory)

    @asynccontextmanager
    async def start(*, operator: bool) -> AsyncIterator[Agents]:
        agents = Agents(directory, Network.new(3, operator=operator))
        if operator:
            (directory / "operator.key").write_text(agents.network.operator_key)
        try:
            for name, role in (("boss", "master"), ("one", "worker"), ("two", "worker")):
                await agents.start(name, role)
            for name in agents.nodes:
                await agents.wait_for(name, "copies on one, two")
            yield agents
        finally:
            for name in list(agents.tasks):
                await agents.stop(name)

    return start


def error_of(result: Result) -> str:
    assert isinstance(result.exception, KairosError), result.output
    return str(result.exception)


@pytest.mark.integration
async def test_the_backup_commands_print_their_results_as_json(cluster) -> None:
    async with cluster(operator=True) as agents:
        created = json.loads((await agents.backup("one", "create", "-o", "json")).stdout)
        assert {copy["name"] for copy in created["copies"]} == {"boss", "one", "two"}
        verified = json.loads((await agents.backup("one", "verify", "-o", "json")).stdout)
        assert (verified["decrypted"], [copy["problem"] for copy in verified["copies"]]) == (True, ["", "", ""])
        saved = json.loads((await agents.backup("one", "download", "-o", "saved.age", "--json")).stdout)
        assert saved == {"id": created["id"], "file": "saved.age"}
        key = json.loads((await agents.backup("one", "key", "saved.age", "-o", "json")).stdout)["key"]
        assert key.startswith("AGE-SECRET-KEY-")


@pytest.mark.integration
async def test_kairos_bridge_can_download_and_decrypt_a_backup_after_the_master_is_lost(cluster) -> None:
    async with cluster(operator=True) as agents:
        assert agents.control("one").status().facts["versions"] == f"Kairos {__version__}; Kubernetes fake 1.0"
        assert agents.control("one").status().me.details["kubernetes"] == "fake 1.0"
        assert b"\nkairos_backup_copies 2.0\n" in scrape(agents.control("two")).body
        assert "on boss, one, two. It is kept for 30 days." in (await agents.backup("one", "create")).output
        await agents.stop("boss")
        await agents.start("laptop", "none")
        await agents.wait_for("laptop", "copies on one, two")

        listed = json.loads((await agents.backup("laptop", "list", "--json")).output)
        assert [[copy["name"] for copy in each["copies"]] for each in listed] == [["one", "two"]] * 2
        verified = await agents.backup("laptop", "verify")
        assert "1 of 3 copies" in error_of(verified)
        assert f"The backup {listed[0]['id']} is intact" in verified.output

        file = Path((await agents.backup("laptop", "download", listed[1]["id"][:6])).output.strip())
        assert SECRET.encode() not in file.read_bytes()
        client = BackupClient(ApiClient(agents.api("one")))
        opened = await asyncio.to_thread(client.inspect, file)
        assert opened.key == (await agents.backup("laptop", "key", listed[1]["id"])).output.strip()
        assert await unpack(file, opened.key, agents.directory / "snapshot") == opened.snapshot
        assert SECRET in read_database(agents.directory / "snapshot/sqlite.db")

        (agents.directory / "operator.key").unlink()
        assert "which is not on this machine" in error_of(await agents.backup("one", "key"))
        assert "encrypted for another key" in error_of(await agents.backup("one", "verify", file))


@pytest.mark.integration
async def test_without_an_operator_key_any_member_can_decrypt_a_backup(cluster) -> None:
    async with cluster(operator=False) as agents:
        assert (await agents.backup("two", "create")).exit_code == 0
        verified = await agents.backup("two", "verify")
        assert (verified.exit_code, verified.output.count("intact")) == (0, 4)
        assert "there is no backup or file 'xyz'" in error_of(await agents.backup("two", "download", "xyz"))

        file = agents.directory / "upload"
        file.write_bytes(os.urandom(200_000))
        blob, client = Blob(file_digest(file), 200_000), BackupClient(ApiClient(agents.api("two")))
        with pytest.raises(KairosError, match="does not match its hash"):
            await asyncio.to_thread(client.upload, file, Blob("0" * 64, 200_000))
        source = await asyncio.to_thread(client.upload, file, blob)
        fetched = await (await fleet_of(agents.control("one"))).backups.fetch(blob, [source])
        assert fetched.read_bytes() == file.read_bytes()


@pytest.mark.system
async def test_a_backup_can_be_decrypted_with_the_age_tool_as_documented(cluster) -> None:
    section = MANUAL.read_text().partition("## Open a backup")[2]
    steps = re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1]
    async with cluster(operator=True) as agents:
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "KAIROS_API": agents.api("two"), "PATH": path}
        command = ["bash", "-euo", "pipefail", "-c", steps]
        done = await asyncio.to_thread(subprocess.run, command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert SECRET in read_database(agents.directory / "opened/snapshot/sqlite.db")
    assert json.loads((agents.directory / "opened/backup.json").read_text())["snapshot"]["node_name"] == "boss"
