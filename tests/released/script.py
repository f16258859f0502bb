"""A script on a laptop, which may use only the commands in the manual of one release."""

import asyncio
import json
import re
import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path

import yaml

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lab import LabError
from kairos_testing.volumes import add_fake_volume
from tests.released.sources import COMMITS, ROOT

FILES = "/var/lib/rancher/data"
TIMEOUT = 300


@dataclass(frozen=True)
class Manual:
    """The commands that a release's manual prints, and the JSON fields of some."""

    version: str
    commands: set[str]
    fields: dict[str, dict[str, str]]

    @classmethod
    def of(cls, version):
        search = ["git", "grep", "-hI", "kairos ", COMMITS[version], "--", "docs"]
        text = subprocess.check_output(search, cwd=ROOT, text=True)
        found = re.findall(r"(?:^ *|`)(kairos [^`#>|\n]+)", text, re.MULTILINE)
        fields = {}
        for release, commands in yaml.safe_load(Path(__file__).with_name("json_fields.yaml").read_text()).items():
            for command, types in commands.items():
                fields.setdefault(command, {}).update({path: kind for kind in types for path in types[kind].split()})
            if release == version:
                break
        return cls(version, {each.strip() for each in found}, fields)


def fields_of(value, path=""):
    """Yield the path and the type of each value in a JSON document. The paths are those of jq."""
    kinds = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
    yield path, kinds.get(type(value), "null")
    if isinstance(value, dict):
        for key, each in value.items():
            yield from fields_of(each, f"{path}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from fields_of(each, f"{path or '.'}[]")


class Script:
    """Runs `program` on all machines. `examples` has what a reader puts in place of the manual's names."""

    def __init__(self, lab, manual, restic, program="kairos"):
        install_engine(lab)
        self.lab = lab
        self.manual = manual
        self.program = program
        self.network = Network.new(1, operator=True)
        self.config = self.network.cloud_config(volumes={"restic": restic})
        self.environment = {"KAIROS_OPERATOR_KEY": KEY_FILE}
        self.examples = {"shop/db": "default/db", "shop/docs": "default/db", "edge-2": "node-2"}
        self.examples |= {f"/mnt/nas/{name}": f"{FILES}/{name}" for name in ("data", "cluster.age")}
        self.laptop = None
        self.nodes = {}

    async def add_laptop(self, name):
        self.laptop = await self.lab.add(name)
        self.laptop.path(FILES).mkdir(parents=True)
        self.laptop.path(KEY_FILE).write_text(self.network.operator_key)

    async def deploy(self, *names):
        """Start the bridge and the nodes, in place of `kairos deploy`. The first node becomes the master."""
        bridge = Agent(self.laptop)
        bridge.configure(self.config)
        await self.laptop.start(self.program, "bridge", "--config", CONFIG)
        for name in names:
            node = self.nodes[name] = Agent(await self.lab.add(name), self.program)
            node.configure(self.config)
            await node.start()
            await until([node], lambda seen: seen[0]["me"]["engine"] == "ready", TIMEOUT, f"{name} is ready")
        await self.until_ready()

    async def until_ready(self):
        def holds(status):
            online = [each for each in status["machines"] if each["alive"] and each["kind"] == "node"]
            return {each["name"]: each["engine"] for each in online} == dict.fromkeys(self.nodes, "ready")

        await self.until("kairos status", holds)

    async def lose_everything(self):
        for machine in (self.laptop, *(each.machine for each in self.nodes.values())):
            await machine.power_off()
        self.nodes.clear()

    def data(self, node):
        """Return the file of the volume on a node."""
        return self.nodes[node].machine.path(f"{FILES}/db/file")

    async def add_volume(self, node, text):
        self.data(node).parent.mkdir(parents=True)
        self.data(node).write_text(text)
        master = self.nodes["node-1"].machine
        master.path("/run/tmp").mkdir(exist_ok=True)
        await add_fake_volume(master, "db", node, f"{FILES}/db")
        await self.until("kairos volume list", lambda rows: [each["node"] for each in rows] == [node])

    def file(self, name):
        """Return the laptop's file that the manual calls `name`."""
        self.examples[name] = f"{FILES}/{name}"
        return self.laptop.path(self.examples[name])

    async def run(self, line, *options, code=0):
        """Return the standard output of a command of the manual. `options` are those that a script adds."""
        done = await self._attempt(line, *options)
        assert done.code == code, f"`{line}` exited with {done.code}:\n{done.stdout}{done.stderr}"
        return done.stdout

    async def read(self, line, *options, code=0):
        """Run a command with --json, and check the fields of its output."""
        document = json.loads(await self.run(line, *options, "--json", code=code))
        missing = self.manual.fields[line].items() - set(fields_of(document))
        assert not missing, f"`{line}` lacks {sorted(missing)}: {document}"
        return document

    async def until(self, line, holds):
        """Poll a command that changes nothing, until its JSON shows a state."""
        for _ in range(TIMEOUT // 3):
            done = await self._attempt(line, "--json")
            if done.stdout and holds(json.loads(done.stdout)):
                return
            await asyncio.sleep(3)
        raise LabError(f"`{line}` still prints: {done.stdout}{done.stderr}")

    async def _attempt(self, line, *options):
        assert line in self.manual.commands, f"the manual of {self.manual.version} lacks `{line}`"
        words = [self.examples.get(word, word) for word in (*shlex.split(line)[1:], *options)]
        return await self.laptop.run(self.program, *words, env=self.environment, check=False, timeout=TIMEOUT)
