"""What k3s does by itself, where a guard of Kairos relies on it. The same checks hold for the fake and the real k3s.

No agent runs, and no pod. `./run test acceptance` adds the real program.
"""

import asyncio
import json
import os
import re
import signal
from dataclasses import dataclass
from pathlib import Path

import pytest
from kairos_engine_k3s.binary import program_version, undefined_flags
from kairos_engine_k3s.flags import FLAGS, Kind

from kairos_sdk.service.supervisor import run_program
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.k3s.flags import flags_in
from kairos_testing.kubernetes import selection
from kairos_testing.kubernetes.k3s_release import ADDONS, K3sRelease
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.link import ipv6_of
from kairos_testing.lab.process import Process

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

PATIENCE = 120.0
DATA = "/var/lib/rancher/k3s"
SERVER = f"{DATA}/server"
CONFIG = "/etc/rancher/k3s/config.yaml"
KEY_FILE = f"{SERVER}/cred/encryption-config.json"
LOG = "/var/log/own/k3s.log"
UP = "k3s is up and running"
NODE = ("--kubelet-arg=fail-cgroupv1=false",)
WITHOUT_ADDONS = tuple(f"--disable={name}" for name in (*ADDONS, "coredns"))
COMMANDS = {
    "server": "server",
    "agent": "agent",
    "rotate": "token rotate",
    "encrypt": "secrets-encrypt rotate-keys",
    "snapshot": "etcd-snapshot save",
}

_HELP_LINE = re.compile(r"(?m)^ +--?([\w-]+)( value| FILE)?(?:, -(\w)(?: value| FILE)?)?( \[ -)?.*?(?:\[\$(\w+)\])?$")
"""A flag's name, whether it takes a value, its short name, whether it may be repeated, and its variable."""

_PROGRAMS = [pytest.param(False, id="fake")]
if os.environ.get(selection.ENGINE) == K3sRelease.engine:
    _PROGRAMS.append(
        pytest.param(True, id="real", marks=(pytest.mark.acceptance, pytest.mark.kubernetes, pytest.mark.thorough))
    )


@dataclass
class K3s:
    """The program on one machine. `process` is the one that was started last."""

    machine: Machine
    process: Process | None = None
    starts: int = 0

    def read(self, file):
        path = self.machine.path(file)
        return path.read_text() if path.exists() else ""

    def write(self, file, text):
        self.machine.path(file).parent.mkdir(parents=True, exist_ok=True)
        self.machine.path(file).write_text(text)

    def names(self, directory, pattern="*"):
        return sorted(path.name for path in self.machine.path(directory).glob(pattern))

    async def run(self, *arguments, **env):
        """Return the exit code and all output of a command."""
        done = await self.machine.run("k3s", *arguments, env=env, check=False, timeout=PATIENCE)
        return done.code, done.stdout + done.stderr

    async def fails(self, words, *arguments):
        code, output = await self.run(*arguments)
        assert code == 1, output[-2000:]
        assert words in output, output[-2000:]

    async def start(self, *arguments):
        self.starts += 1
        self.process = await self.machine.start("k3s", *arguments, log=f"k3s-{self.starts}")

    async def serve(self, *flags):
        """Start a server, and wait for its API."""
        await self.start("server", *WITHOUT_ADDONS, *flags)
        await self.until(lambda: UP in self.process.log.read_text() + self.read(LOG))
        await self.get("namespace", "default")

    async def stop(self):
        os.kill(await self.process.pid(), signal.SIGTERM)
        await self.process.wait(PATIENCE)

    async def until(self, holds):
        async def attempt():
            assert self.process.is_running, self.process.last_lines() + self.read(LOG)[-2000:]
            if not holds():
                raise LabError(self.process.last_lines() + self.read(LOG)[-2000:])

        await eventually(attempt, PATIENCE)

    async def kubectl(self, *arguments):
        return (await self.machine.run("k3s", "kubectl", *arguments, timeout=PATIENCE)).stdout

    async def get(self, kind, name, **labels):
        """Wait until an object exists and has these labels, and return it."""

        async def attempt():
            found = json.loads(await self.kubectl("get", kind, name, "--output=json"))
            if not labels.items() <= found["metadata"].get("labels", {}).items():
                raise LabError(f"{name} has the labels {found['metadata'].get('labels')}")
            return found

        return await eventually(attempt, PATIENCE)

    async def create_namespace(self, name):
        self.write("/run/new.json", json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))
        await self.kubectl("create", "--filename=/run/new.json")

    async def listeners(self, port):
        found = await self.machine.run("ss", "-Htln", f"sport = :{port}")
        return [line.split()[3] for line in found.stdout.splitlines()]


@pytest.fixture(params=_PROGRAMS)
async def pair(request):
    async with Lab(2, containers=request.param) as lab:
        if request.param:
            release = await asyncio.to_thread(selection.selected_distribution)
            for machine in lab.machines:
                await machine.run("install", str(release.program), "/usr/local/bin/k3s")
        else:
            install_fake_k3s(lab.programs, version="v1.38.0+k3s1")
        yield [K3s(machine) for machine in lab.machines]


async def test_k3s_accepts_every_flag_of_the_fake(pair):
    k3s, _ = pair
    samples = {"switch": "true", "int": "1", "list": "a", "value": "1m"}  # some values must be durations
    version = (await k3s.run("--version"))[1].split()[2]
    for command, text in COMMANDS.items():
        words = text.split()
        flags = flags_in(command, version)
        names = [f"--{name}={samples[flag.kind]}" for name, flag in flags.items()]
        aliases = [f"--{flag.short}={samples[flag.kind]}" for flag in flags.values() if flag.short]
        for given in (names, aliases):  # k3s stops at the first flag that it does not know
            await k3s.fails("flag provided but not defined: -no-such-flag", *words, *given, "--no-such-flag")
    await k3s.fails("Cannot use two forms of the same flag", "agent", "-t=a", "--token=a")
    await k3s.fails("--token is required", "agent", "--config=/no/such.yaml")
    k3s.write(CONFIG, "cluster-init: true\n")
    await k3s.fails("flag provided but not defined: -cluster-init", "agent")


@pytest.mark.acceptance
@pytest.mark.kubernetes
@pytest.mark.thorough
@pytest.mark.parametrize("command", ["server", "agent"])
async def test_the_table_of_flags_agrees_with_the_real_help(command, tmp_path, monkeypatch):
    release = await asyncio.to_thread(selection.selected_distribution)
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    monkeypatch.setenv("K3S_DATA_DIR", str(tmp_path))
    program = str(release.program)
    _, text = await run_program(program, command, "--help")
    lines = [found.groups("") for found in _HELP_LINE.finditer(text)]
    assert len(lines) == len(re.findall(r"(?m)^ +-", text)) > 40

    for name, value, short, repeats, variable in lines:
        row = FLAGS[name]
        kinds = (Kind.LIST, Kind.ADDRESSES) if repeats else (Kind.VALUE if value else Kind.SWITCH,)
        assert row.kind in kinds, name
        assert name == "help" or (row.short, row.variable) == (short, variable), name

    names = {name for name in FLAGS if "=" not in name and name != "help"}
    undefined = await asyncio.to_thread(undefined_flags, program, command, names)
    assert names - undefined == flags_in(command, await program_version(program)).keys()
    assert list(tmp_path.iterdir()) == [], "k3s must answer without unpacking its programs"


async def test_k3s_unpacks_its_programs_once_and_prefers_those_in_the_default_directory(pair):
    k3s, _ = pair
    own = "/var/lib/rancher/own"
    await k3s.run("kubectl", "get", "nodes", K3S_DATA_DIR=own)
    [release] = k3s.names(f"{own}/data", "[0-9a-f]" * 64)
    assert set(k3s.names(f"{own}/data")) == {".lock", "cni", "current", release}
    assert k3s.machine.path(f"{own}/data/current").readlink() == Path(own, "data", release)
    assert k3s.names(f"{own}/data/{release}/bin", "k3s") == ["k3s"]
    assert k3s.names(DATA) == []

    older = Path(DATA, "data", "0" * 64)
    k3s.write(f"{older}/bin/k3s", "")
    k3s.machine.path(f"{DATA}/data/current").symlink_to(older)
    await k3s.run("kubectl", "get", "nodes")
    assert set(k3s.names(f"{DATA}/data")) == {".lock", "cni", "current", "previous", older.name, release}
    assert k3s.machine.path(f"{DATA}/data/previous").readlink() == older

    await k3s.fails("--token is required", "agent", "--data-dir=/var/lib/rancher/third")
    assert k3s.names("/var/lib/rancher/third") == []


async def test_k3s_saves_and_restores_a_snapshot_while_it_logs_to_a_file(pair):
    k3s, _ = pair
    flags = ("--cluster-init", "--disable-agent", "--secrets-encryption", "--token=first")
    k3s.write(CONFIG, f"log: {LOG}\n")
    k3s.write(f"{SERVER}/static/charts/shop.tgz", "a chart")
    await k3s.serve(*flags)
    await k3s.until(lambda: "Writing static file" in k3s.read(LOG))
    assert "Starting k3s" not in k3s.process.log.read_text()
    assert {"agent-token", "cred", "db", "node-token", "static", "tls", "token"} <= set(k3s.names(SERVER))
    assert k3s.read(f"{SERVER}/static/charts/shop.tgz") == "a chart"
    token, key = k3s.read(f"{SERVER}/token"), k3s.read(KEY_FILE)
    assert re.fullmatch(r"K10[0-9a-f]{64}::server:first\n", token)
    assert "aescbckey" in key

    await k3s.create_namespace("earlier")
    snapshot = await save_snapshot_then_rotate_token(k3s)
    await k3s.create_namespace("later")
    await k3s.stop()

    await restore(k3s, snapshot, flags)
    k3s.write(f"{SERVER}/token", token[:-20])
    for file in (LOG, KEY_FILE):
        k3s.machine.path(file).unlink()
    await k3s.serve(*flags)
    assert (k3s.read(f"{SERVER}/token"), k3s.read(KEY_FILE)) == (token, key)
    assert "reset-flag" in k3s.names(f"{SERVER}/db"), "only a server with a node deletes it"
    await k3s.get("namespace", "earlier")
    await k3s.fails("not found", "kubectl", "get", "namespace", "later")
    await k3s.stop()

    k3s.machine.path(snapshot).write_bytes(k3s.machine.path(snapshot).read_bytes()[:-32] + bytes(32))
    await k3s.fails("sha256", "server", *flags, "--log=", "--cluster-reset", f"--cluster-reset-restore-path={snapshot}")
    assert len(k3s.names(f"{SERVER}/db", "etcd-old-*")) == 2, "even a restore that fails moves the data aside"


async def save_snapshot_then_rotate_token(k3s):
    save = ("etcd-snapshot", "save", "--name=own")
    code, output = await k3s.run(*save)
    assert (code, "saved" in output) == (0, False), "this command logs to the file too"
    [name] = k3s.names(f"{SERVER}/db/snapshots")
    assert re.fullmatch(rf"own-{k3s.machine.name}-\d+", name)
    await k3s.fails("see server log for details", *save, "--log=", "--etcd-snapshot-dir=/run/missing")
    assert (await k3s.run("token", "rotate", "--new-token=second"))[0] == 0
    assert k3s.read(f"{SERVER}/token").endswith("::server:second\n")
    await k3s.fails("not authorized", *save, "--log=")
    return f"{SERVER}/db/snapshots/{name}"


async def restore(k3s, snapshot, flags):
    reset = ("server", *flags, "--cluster-reset", "--alsologtostderr")
    await k3s.fails("snapshot path does not exist", *reset, "--cluster-reset-restore-path=/run/missing")
    await k3s.fails("remove server from configuration", *reset, "--server=https://127.0.0.1:1")
    code, output = await k3s.run(*reset, f"--cluster-reset-restore-path={snapshot}")
    assert code == 0, output[-2000:]
    for log in (output, k3s.read(LOG)):
        assert "has been reset, restart without --cluster-reset flag now" in log
    assert len(k3s.names(f"{SERVER}/db", "etcd-old-*")) == 1
    assert len(k3s.names(SERVER, "tls-*/server-ca.key")) == 1
    assert "reset-flag" in k3s.names(f"{SERVER}/db")
    assert k3s.read(f"{SERVER}/token").endswith("::server:first\n")
    await k3s.fails("membership was previously reset", *reset)


async def test_a_worker_takes_the_network_from_the_server_and_sets_its_labels_at_each_start(pair):
    server, worker = pair
    ranges = ("--cluster-cidr=fd42::/56,10.42.0.0/16", "--service-cidr=fd43::/112,10.43.0.0/16")
    ipv6 = {each.machine: ipv6_of(each.machine.link.host) for each in pair}
    address = f"--node-ip={ipv6[server.machine]},{server.machine.ipv4}"
    await server.serve("--disable-agent", "--token=first", "--flannel-backend=host-gw", address, *ranges)
    assert "server: https://[::1]:6443" in server.read("/etc/rancher/k3s/k3s.yaml")
    await server.fails("etcd datastore disabled", "etcd-snapshot", "save")

    join = ("agent", *NODE, f"--server=https://{server.machine.ipv4}:6443", "--token=first")
    await worker.fails("must share the same IP version", *join, f"--node-ip={worker.machine.ipv4}")
    join += (f"--node-ip={worker.machine.ipv4},{ipv6[worker.machine]}",)
    await worker.start(*join, "--node-label=kept=1", "--node-label=changed=1", "--node-taint=first=1:NoSchedule")
    await worker.until(lambda: "labels have been set successfully" in worker.process.log.read_text())
    assert await worker.listeners(10248) == ["[::1]:10248"]
    flannel = json.loads(worker.read(f"{DATA}/agent/etc/flannel/net-conf.json"))
    assert (flannel["Backend"], flannel["IPv6Network"]) == ({"Type": "host-gw"}, "fd42::/56")

    await worker.stop()
    await worker.start(*join, "--node-label=changed=2", "--node-taint=second=1:NoSchedule")
    node = await server.get("node", worker.machine.name, kept="1", changed="2")
    assert {taint["key"] for taint in node["spec"]["taints"]} & {"first", "second"} == {"first"}


async def test_a_server_joins_under_a_new_name_only_and_runs_without_etcd_once_its_node_is_deleted(pair):
    first, second = pair
    await first.serve("--cluster-init", "--secrets-encryption", "--token=first", *NODE)
    own = ("--secrets-encryption", "--token=first", *NODE)
    join = (*own, f"--server=https://{first.machine.ipv4}:6443")
    await second.fails("critical configuration value mismatch", "server", *WITHOUT_ADDONS, *join[1:])
    code, output = await second.run("server", *WITHOUT_ADDONS, *join, f"--node-name={first.machine.name}")
    assert (code, "duplicate node name found" in output) == (0, True), output[-2000:]

    await second.machine.run("rm", "-rf", SERVER, f"{DATA}/agent")
    await second.serve(*join, "--cluster-init")
    assert second.read(KEY_FILE) == first.read(KEY_FILE)
    node = await first.get("node", second.machine.name, **{"node-role.kubernetes.io/etcd": "true"})
    assert "node-role.kubernetes.io/master" not in node["metadata"]["labels"]

    await eventually(lambda: first.kubectl("delete", "node", second.machine.name, "--wait=false"), PATIENCE)
    # It exits only if it leads a controller, and the first server leads all.
    await second.until(lambda: "This node has been removed from the cluster" in second.process.log.read_text())
    assert "tombstone" in second.names(f"{SERVER}/db/etcd")
    assert (await second.run("kubectl", "get", "--raw=/readyz", "--request-timeout=5s"))[0] == 1
    assert second.process.is_running
    await second.process.kill()
    await second.fails("tombstone file has been detected but --server is empty", "server", *own)
