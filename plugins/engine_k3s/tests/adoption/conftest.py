"""A directory with the files of a k3s that its owner has installed. No k3s and no systemd runs."""

import json
import shlex
import socket
import time
from dataclasses import dataclass

import pytest
import yaml
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_k3s.adoption import survey as surveying
from kairos_engine_k3s.adoption import take_over, worker_token
from kairos_engine_k3s.adoption.hand_back import hand_back
from kairos_engine_k3s.adoption.installation import Running
from kairos_engine_k3s.adoption.node import _node
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.refusals import refusals_of_changes
from kairos_engine_k3s.adoption.translation import Addresses
from kairos_engine_k3s.adoption.unit import UNITS, read_unit
from kairos_engine_k3s.launch import HOME

from kairos_core import Attachment, Join, NodePlan, Role, SecretStr
from kairos_core.config import parse_config
from kairos_core.runtime.node_ip import wanted_addresses
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.systemd import Systemd
from kairos_testing.k3s import install_fake_k3s

VERSION = "v1.36.3+k3s1"
CONFIG = "/etc/rancher/k3s/config.yaml"
DATA = "/var/lib/rancher/k3s"

UNIT = """\
[Unit]
Description=The owner's k3s
After=network-online.target

[Install]
WantedBy=multi-user.target

[Service]
Type=notify
EnvironmentFile=-/etc/default/%N
EnvironmentFile=-/etc/systemd/system/%n.env
KillMode=process
User=root
# A comment.
LimitNOFILE=1048576
Restart=always
ExecStartPre=-/sbin/modprobe overlay
ExecStart=/usr/local/bin/k3s \\
{words}
{lines}"""

# What k3s does with its arguments is written again here, so that a fault of the plugin does not hide itself.
LISTS = ("cluster-cidr", "disable", "node-external-ip", "node-ip", "node-label", "node-taint", "tls-san")
SHORT = {"c": "config", "d": "data-dir", "i": "node-ip", "s": "server", "t": "token"}
VARIABLES = {
    "AWS_SECRET_ACCESS_KEY": "etcd-s3-secret-key",
    "K3S_AGENT_TOKEN": "agent-token",
    "K3S_CLUSTER_INIT": "cluster-init",
    "K3S_DATA_DIR": "data-dir",
    "K3S_KUBECONFIG_MODE": "write-kubeconfig-mode",
    "K3S_NODE_NAME": "node-name",
    "K3S_TOKEN": "token",
    "K3S_TOKEN_FILE": "token-file",
    "K3S_URL": "server",
}


@dataclass
class Start:
    """What k3s gets from a unit. `flags` has a list for a repeatable flag, and `variables` those that are no flag."""

    command: str
    flags: dict
    variables: dict


class Units(Systemd):
    """Writes the files for systemd, and only notes which units would run."""

    def __init__(self, root):
        super().__init__(root)
        self.running = set()

    async def start(self, service):
        self.running.add(service)

    restart = start

    async def stop(self, service):
        self.running.discard(service)

    async def is_running(self, service):
        return service in self.running


class Cluster:
    """The API of a cluster with these names of objects, by their kind."""

    def __init__(self, names):
        self._names = names

    async def list(self, kind, *, only_metadata):
        return [{"metadata": {"name": name}} for name in self._names[kind]]


class Owned:
    """A machine whose k3s runs with the files that it had at `install`."""

    PASSWORD = "the-owners-password"
    TOKEN = f"K10{'a' * 64}::server:{PASSWORD}"
    ADDRESS = "192.168.1.11"
    AGENT_PASSWORD = "the-workers-token-for-a-new-cluster"
    MASTER = "https://192.168.1.10:6443"

    def __init__(self, root):
        self.disk = Disk(HOME, root)
        self.units = Units(root)
        self.addresses = Addresses({self.ADDRESS: "eth0"}, [self.ADDRESS], "eth0")
        self.deployments = ["coredns"]
        self.node = {
            "metadata": {"name": "pi-1", "annotations": {"flannel.alpha.coreos.com/public-ip": self.ADDRESS}},
            "spec": {"podCIDRs": ["10.42.1.0/24"]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"kubeletVersion": VERSION}},
        }
        self.set_node_addresses(self.ADDRESS)
        self.service = ""
        self.settings = ""
        self.result = ""
        self.join_token = self.TOKEN
        self.shared_worker_token = ""
        self.unix_started = 0.0
        self._first = None
        install_fake_k3s(root / "usr/local/bin", root, version=VERSION)

    def set_node_addresses(self, *addresses):
        self.node["status"]["addresses"] = [{"type": "InternalIP", "address": each} for each in addresses]

    def write(self, name, text):
        self.disk.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.disk.path(name).unlink(missing_ok=True)  # the copy from an adoption may be a link to it
        self.disk.path(name).write_bytes(text.encode())

    def install(self, command, *, name="", config="", variables="", lines="", datastore="state.db"):
        """Write a unit, and leave what k3s leaves when it starts."""
        options = {"name": name, "config": config, "variables": variables, "lines": lines, "datastore": datastore}
        self._first = self._first or (command, options)
        words = shlex.split(command)
        self.service = name or ("k3s" if "server" in words else "k3s-agent")
        quoted = "".join(f"\t'{word}' \\\n" for word in words)
        self.write(f"{UNITS}/{self.service}.service", UNIT.format(words=quoted, lines=lines))
        self.write(f"{UNITS}/{self.service}.service.env", variables)
        if config:
            self.write(CONFIG, config)
        start = self.restart()
        data = start.flags.get("data-dir", DATA)
        self.write(f"{data}/agent/kubelet.kubeconfig", "")
        if start.command == "server":
            self.write(f"{data}/server/token", f"{self.TOKEN}\n")
            self.write(f"{data}/server/db/{datastore}", "")
        return start

    def restart(self):
        """Put the arguments into the Node's annotation, as k3s does at its start."""
        words = []
        for word in self._arguments(self.unit()):
            words += word.split("=", 1) if word.startswith("--") else [word]
        secret = ("--token", "-t", "--agent-token")
        masked = ["********" if last in secret else word for last, word in zip(["", *words], words, strict=False)]
        self.node["metadata"]["annotations"]["k3s.io/node-args"] = json.dumps(masked)
        self.units.running = {self.service}
        self.unix_started = time.time()
        return self.start()

    def unit(self):
        drop_ins = sorted(self.disk.path(UNITS).glob("**/*.conf"), key=lambda path: path.name)
        own = [path for path in drop_ins if path.parent.name in (f"{self.service}.service.d", "service.d")]
        files = [f"{UNITS}/{self.service}.service", *(f"/{path.relative_to(self.disk.root)}" for path in own)]
        return read_unit(self.disk, self.service, files)

    def _arguments(self, unit):
        words = list(unit.command[1:])
        given = dict(pairs_in(words)).get("config")
        main = self.disk.path(unit.environment.get("K3S_CONFIG_FILE") or given or CONFIG)
        values = {}
        for file in (main, *sorted(main.parent.glob(f"{main.name}.d/*.yaml"))):
            document = yaml.load(file.read_bytes(), yaml.BaseLoader) if file.exists() else None
            for key, value in (document or {}).items():
                earlier = values.get(key[:-1], []) if key.endswith("+") else []
                values[key.rstrip("+")] = earlier + (value if isinstance(value, list) else [value])
        place = next(number for number, word in enumerate(words) if word in ("server", "agent")) + 1
        words[place:place] = [f"--{key}={each}" for key, items in values.items() for each in items]
        return words

    def start(self):
        """Return what k3s would get from the files at its next start."""
        unit = self.unit()
        words = self._arguments(unit)
        command = words.pop(next(number for number, word in enumerate(words) if word in ("server", "agent")))
        flags = {}
        for name, value in pairs_in(words):
            flags[name] = [*flags.get(name, ()), value] if name in LISTS or name.endswith("-arg") else value
        variables = dict(unit.environment)
        for variable, name in VARIABLES.items():
            if value := variables.pop(variable, ""):
                flags.setdefault(name, value)
        return Start(command, flags, variables)

    async def survey(self):
        """Survey the machine as `kairos k3s adoption survey` does. Raises EngineError."""
        running = Running(
            name=self.service, files=self.unit().files, is_active=True, invocation="1", unix_started=self.unix_started
        )
        installation = running.read(self.disk)
        found = await surveying.survey(installation, self.disk)
        surveying.refuse(refusals_of_changes(installation, running.unix_started, self.disk))
        return found

    async def adopt(self, role, more=""):
        """Take the machine over, and return how the engine starts k3s in this role."""
        found = await self.survey()
        self.settings = yaml.safe_dump(found.settings)
        take_over.take_over(take_over.prepare(found, "1", self.disk), self.disk)
        return await self.apply(role, more)

    async def apply(self, role, more=""):
        """Let the engine write its files. `more` is the text of the cluster's file."""
        cluster = f"#cloud-config\nk3s: {{install: {{version: {VERSION}}}}}\n"
        documents = [("kairos.yaml", cluster), ("kairos_adopted.yaml", self.settings), ("more.yaml", more)]
        config = parse_config(documents, {"k3s": ServerSettings, "k3s-agent": AgentSettings})
        # Without --node-ip, the agent may choose any interface that reaches its peers.
        address = (*wanted_addresses(config), *reversed(self.addresses.candidates))[0]
        joins = role in (Role.WORKER, Role.HA)
        agents = self.shared_worker_token if joins else self.AGENT_PASSWORD
        plan = NodePlan(
            role,
            config.hostname,
            Attachment(interface=self.addresses.interfaces[address], node_ip=address),
            cluster_token=None if joins else SecretStr("the-token-for-a-new-cluster"),
            worker_token=SecretStr(agents) if agents else None,
            join=Join(self.MASTER, SecretStr(self.join_token)) if joins else None,
        )
        settings = config.settings
        await K3sEngine(settings["k3s"], settings["k3s-agent"], root=self.disk.root, supervisor=self.units).apply(plan)
        [self.service] = self.units.running
        return self.start()

    def confirm(self):
        take_over.confirm(Record.read(self.disk), self.disk)

    async def hand_back(self, *, others_have_own_token=True):
        """Hand the machine back, and return how k3s starts then. `result` is what the owner is told."""
        worker_token.plan_drop(self.disk, drops=others_have_own_token and bool(worker_token.own_token(self.disk)))
        self.result = await hand_back(self.disk, self.units, is_undo=False)
        [self.service] = self.units.running
        return self.restart()

    def repeat_first_command(self):
        """Write the unit, its variables and the configuration as at first. The installer and Ansible do that."""
        command, options = self._first
        return self.install(command, **options)

    def run_advised_command(self):
        """Run the command in `result` as k3s' installer would."""
        words = shlex.split(self.result.partition("To upgrade, run: curl -sfL https://get.k3s.io | ")[2])
        variables = dict(word.split("=", 1) for word in words[: words.index("sh")])
        name = variables.pop("INSTALL_K3S_NAME", "")
        text = "".join(f"{key}='{value}'\n" for key, value in variables.items())
        return self.install(shlex.join(words[words.index("sh") + 3 :]), name=name and f"k3s-{name}", variables=text)


def pairs_in(words):
    words = list(words)
    while words:
        word = words.pop(0)
        if word.startswith("-"):
            name, equals, value = word.lstrip("-").partition("=")
            if not equals:
                value = words.pop(0) if words and not words[0].startswith("-") else "true"
            yield SHORT.get(name, name), value


@pytest.fixture
def owned(tmp_path, monkeypatch):
    """A machine, whose Node and interfaces stand in for those of the cluster and the kernel."""
    machine = Owned(tmp_path)

    async def read_node(_launch, _disk):
        return _node(machine.node, "c1")

    def administrator(_launch, _disk):
        return Cluster({"Node": [machine.node["metadata"]["name"]], "apps/v1/Deployment": machine.deployments})

    monkeypatch.setattr(surveying, "read_node", read_node)
    monkeypatch.setattr(surveying, "administrator", administrator)
    monkeypatch.setattr(Addresses, "read", lambda: machine.addresses)
    monkeypatch.setattr(socket, "gethostname", lambda: "Pi-1")
    return machine
