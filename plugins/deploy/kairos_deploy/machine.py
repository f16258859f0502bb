"""The steps of a deployment on one machine, and the lines that report its progress."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import click
from packaging.utils import canonicalize_name

from kairos_app.cli.output import printable
from kairos_core import KairosError
from kairos_deploy.archives import Archive
from kairos_deploy.facts import Facts
from kairos_deploy.processes import ConnectionLostError, DeployError, Output
from kairos_deploy.ssh import Connection

STAGE = "/opt/kairos/.deploy"

PARALLEL = 16
"""Machines that are worked on at the same time. More would overload a jump host, or split the uplink too finely."""

STATUS_TIMEOUT = 60.0
MAX_LINE = 1000


class SelfTestError(DeployError):
    """The copied Kairos fails its self-test. `distributions` has those whose plugins cannot be loaded."""

    def __init__(self, report: Facts) -> None:
        self.reason = Output(1, "", "\n".join(report.all("self-test-error"))).reason
        self.distributions: list[str] = []
        with suppress(ValueError, LookupError, TypeError, RecursionError):
            rows = json.loads(report.get("plugins"))
            self.distributions = [str(row["distribution"]) for row in rows if row["state"] == "failed"]
        super().__init__(f"{self.reason} Kairos does not run on this machine.")


@dataclass(frozen=True, slots=True)
class AgentStatus:
    """The fields of `kairos status` that `kairos deploy` monitors. All are empty if the agent does not answer."""

    peer: str = ""
    role: str = ""
    engine: str = ""
    phase: str = ""
    message: str = ""
    cluster_id: str = ""
    problem: str = ""  # the agent's own summary and its fix, if something is wrong
    nodes: int = 0  # the live nodes that the agent sees, including itself
    name: str = ""
    lost_masters: tuple[str, ...] = ()  # not answering, if too few others are online
    has_master: bool = True  # online or not
    lacks_pod_network: bool = False
    generation: int = 0
    address: str = ""
    members: tuple[tuple[str, str], ...] = field(default=(), compare=False)  # each node's peer and name
    versions: tuple[tuple[str, str], ...] = field(default=(), compare=False)  # its name and its Kairos
    activities: tuple[str, ...] = field(default=(), compare=False)  # the titles of the work in progress
    has_problems: bool = False
    restart: str = ""  # what this master's restart of Kubernetes does, or waits for
    is_engine_settled: bool = False  # Kubernetes has tried the agent's configuration

    @classmethod
    def parse(cls, text: str) -> AgentStatus:
        try:
            status = json.loads(text)
            me = status["me"]
            verdict = status.get("verdict") or {}
            # A missing pod network is expected, and the deployment ends with that step.
            is_wrong = verdict.get("verdict") == "wrong" and verdict.get("code") != "pod-network-missing"
            problem = ". To fix it: ".join(filter(None, (verdict["message"], verdict["remedy"]))) if is_wrong else ""
            values = (me["peer"], me["role"], me["engine"], status["phase"], me["message"], status["cluster_id"])
            nodes = sum(1 for each in status["machines"] if each["alive"] and each["kind"] == "node")
            peer, role, engine, phase, message, cluster_id = (str(value or "") for value in values)
            known = [each for each in status["machines"] if each.get("state") != "removed"]
            members = [each for each in known if each["kind"] == "node"]
            masters = [each for each in known if str(each.get("role")).startswith("master")]
            lost = tuple(str(each["name"]) for each in masters if not each["alive"])
            activities = status.get("activities") or ()
            restarts = (each for each in activities if each.get("kind") == "restart" and peer in each["machines"])
            return cls(
                *(peer, role, engine, phase, message, cluster_id),
                problem,
                nodes,
                name=str(me.get("name", "")),
                lost_masters=lost if 2 * len(lost) >= len(masters) else (),
                has_master=bool(masters),
                lacks_pod_network=me.get("lacks_pod_network") is True,
                generation=int(status.get("generation") or 0),
                address=str(me.get("address") or ""),
                activities=tuple(str(each["title"]) for each in activities),
                has_problems=verdict.get("verdict") == "wrong",
                restart=next((str(each["message"]) for each in restarts), ""),
                is_engine_settled=status.get("is_engine_settled") is True,
                versions=tuple((str(each.get("name")), str(each.get("version"))) for each in members),
                members=tuple((str(each.get("peer")), str(each.get("name"))) for each in members),
            )
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            return cls()

    @property
    def is_ready(self) -> bool:
        return self.engine == "ready" or self.role == "none"

    @property
    def has_failed(self) -> bool:
        return "failed" in (self.engine, self.phase)

    @property
    def is_in_first_generation(self) -> bool:
        """True if a master was elected, and the cluster was neither restored nor replaced since."""
        return bool(self.cluster_id) and self.generation == 1

    def __str__(self) -> str:
        if self.is_ready:
            state = "joined, without a pod network" if self.lacks_pod_network else "ready"
            return f"{state} ({self.role.partition('/')[0]})"
        if self.phase and self.message.startswith(self.phase):
            return self.message
        return ": ".join(filter(None, (self.phase, self.message))) or "the agent does not answer"


class Machine:
    """A target machine of `kairos deploy`. `width` aligns its progress lines with those of the other machines."""

    def __init__(self, connection: Connection, width: int) -> None:
        self.ssh = connection
        self.name = connection.destination
        self.facts = Facts([])
        self.status = AgentStatus()
        self.has_python = asyncio.Event()  # a Kairos is staged or installed
        self._staged_build = ""
        self._width = width
        self._said = ""

    def say(self, text: object) -> None:
        """Print a line of progress, unless it repeats the last one. The text may come from the machine."""
        line = printable(str(text)[:MAX_LINE])
        if line != self._said:
            self._said = line
            click.echo(f"{self.name:<{self._width}}  {line}")

    async def inspect(self) -> None:
        self.facts = Facts(await self.ssh.step("inspect", timeout=STATUS_TIMEOUT))
        if self.facts.has("service"):
            await self.refresh_status()

    async def refresh_status(self) -> None:
        self.status = AgentStatus.parse(Facts(await self.ssh.step("status", timeout=STATUS_TIMEOUT)).get("status"))

    async def is_importing_images(self) -> bool:
        """Return True while k3s reads an archive of images. Raises DeployError."""
        return Facts(await self.ssh.step("image_import", timeout=STATUS_TIMEOUT)).has("import")

    @property
    def is_local(self) -> bool:
        """Whether this is the machine on which `kairos deploy` runs."""
        with suppress(OSError):
            return self.facts.get("boot") == Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        return False

    @property
    def doctor_command(self) -> str:
        """The command with which the user can run the doctor on this machine."""
        return self.ssh.shell_command(f"{self.facts.kairos} doctor", as_root=True)

    async def begin_staging(self, build: str = "none") -> None:
        """Prepare the staging directory. The Kairos of an interrupted run stays there if it is this build."""
        self._staged_build = build if Facts(await self.ssh.step("begin", build)).has("staged") else ""

    def has_build(self, archive: Archive) -> bool:
        """Return True if this build is staged or installed."""
        return archive.build in (self._staged_build, self.facts.get("build"))

    async def upload_kairos(self, archive: Archive) -> None:
        self.say(f"copying Kairos {archive.build}")
        await self.ssh.upload(archive.path, f"{STAGE}/kairos.tar.gz")

    async def unpack_kairos(self, archive: Archive, omitted: Collection[str]) -> None:
        """Verify, unpack and test the uploaded archive. Raises SelfTestError, or another DeployError."""
        report = Facts(await self.ssh.step("unpack", archive.sha256, *sorted(omitted)))
        if report.has("failed-self-test"):
            raise SelfTestError(report)

    async def warn_of_missing_plugins(self, wanted: Collection[str]) -> None:
        """Print a warning if the staged Kairos lacks some of these distributions."""
        with suppress(ValueError, LookupError, TypeError, AttributeError):  # `validate` reports a broken Kairos
            rows = json.loads(Facts(await self.ssh.step("staged_plugins")).get("plugins"))
            if missing := set(wanted) - {canonicalize_name(row["distribution"]) for row in rows}:
                self.say(
                    f"warning: the masters have plugins that this machine does not get: {', '.join(sorted(missing))}. "
                    "To add one later, from an archive that has it: kairos upgrade agent ARCHIVE --with-plugin NAME"
                )

    async def can_download_k3s(self, version: str, url: str, proxy: Sequence[str] = ()) -> bool:
        """Try it as the agent would. `proxy` has the variables for `p2p.proxy`, each as NAME=VALUE."""
        found = Facts(await self.ssh.step("check_k3s_download", version, url, *proxy))
        if found.has("login-proxy") and not found.has("download") and not proxy:
            self.say(
                "warning: logins use a proxy, but the agent and Kubernetes do not inherit it. To pull images through "
                "it, the cluster needs the setting p2p.proxy.url"
            )
        return found.has("download")

    async def stage_config(self, files: Mapping[str, str]) -> None:
        """Copy configuration files to the machine. Raises DeployError.

        They are validated together with the machine's own: here if Kairos has run there, otherwise by the doctor.
        """
        for name, text in files.items():
            await self.ssh.upload(text.encode(), f"{STAGE}/config/{name}")
        if self.facts.has("kairos") or self.facts.has("service") or self.facts.all("election"):
            await self.ssh.step("validate")

    async def adoption_step(self, *call: str) -> object:
        """Run a step of `kairos k3s adoption` with the installed Kairos, and return its result. Raises DeployError."""
        text = Facts(await self.ssh.step("k3s_adoption", *call)).get("result")
        try:
            return json.loads(text or "null")
        except ValueError, RecursionError:
            raise DeployError(f"the answer of {self.name} to the step {call[0]} is invalid") from None

    async def commit(self) -> None:
        self.say("installing the service")
        await self.ssh.step("commit")
        self.status = AgentStatus()

    async def rejoin(self) -> None:
        """Let a machine that was removed from its cluster join as a new node. Raises DeployError."""
        self.say("was removed from the cluster, and joins again")
        await self.ssh.step("rejoin")


async def on_each(
    machines: Sequence[Machine], work: Callable[[Machine], Awaitable[object]]
) -> dict[Machine, KairosError]:
    """Do some work on all machines in parallel, and return the errors. One machine's error does not stop the others."""
    errors: dict[Machine, KairosError] = {}
    slots = asyncio.Semaphore(PARALLEL)

    async def attempt(machine: Machine) -> None:
        async with slots:
            try:
                await work(machine)
            except KairosError as error:
                errors[machine] = error

    async with asyncio.TaskGroup() as tasks:
        for machine in machines:
            tasks.create_task(attempt(machine))
    return {machine: errors[machine] for machine in machines if machine in errors}


def raise_for(errors: Mapping[Machine, object], outcome: str) -> None:
    """If any machine has an error, raise DeployError with a summary and one line for each failed machine."""
    if errors:
        lines = (f"  {machine.name}: {printable(str(error)[:MAX_LINE])}" for machine, error in errors.items())
        if any(isinstance(error, ConnectionLostError) for error in errors.values()):
            raise ConnectionLostError("\n".join([outcome, *lines]))
        raise DeployError("\n".join([outcome, *lines]))
