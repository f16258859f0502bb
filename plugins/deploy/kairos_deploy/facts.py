"""The facts that remote.sh collects about a machine, and the reasons why it cannot join the cluster. No I/O."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network

from kairos_app.doctor.config_summary import summarize_config
from kairos_app.install.bundled_plugins import third_party_versions
from kairos_app.install.directory_checks import noexec_problems, persistence_problems
from kairos_app.install.machine_steps import StepResult
from kairos_core import KairosError
from kairos_deploy.config_file import ConfigFile

CONFIG = "/etc/kairos/kairos.yaml"

ARCHITECTURES = {"x86_64": "amd64", "amd64": "amd64", "aarch64": "arm64", "arm64": "arm64"}

NEEDED_MB = {"/opt/kairos": 200, "/var/lib/kairos": 2000, "/usr/local/bin": 100, "/etc/kairos": 1}
"""Free space by directory: Kairos, packed and unpacked; Kubernetes and its own images; the k3s binary; files."""

_WRITABLE_BINARIES = (
    "Kairos and Kubernetes install their programs there. To keep them in /opt instead, run there as root: mkdir -p "
    "/opt/local-bin && cp -a /usr/local/bin/. /opt/local-bin && echo '/opt/local-bin /usr/local/bin none bind 0 0' "
    ">>/etc/fstab && mount --bind /opt/local-bin /usr/local/bin"
)
_KAIROS_OS = (
    "it runs the Kairos OS, which would erase the configuration at the next boot. Install it with the cloud-config "
    "from: kairos init --os-bundle IMAGE. If it already has the bundle, use "
    "kairos apply and kairos upgrade agent."
)
_ADOPT = (
    "To take over that cluster with its data, give all its machines to `kairos deploy --adopt`. To delete it with all "
    "its local volumes, run k3s-uninstall.sh or k3s-agent-uninstall.sh there."
)
_TOOLS = ("tar", "gzip", "sha256sum", "sed", "df")
_ENGINE_PROGRAMS = {"kubeadm": ("kubeadm", "kubelet"), "k0s": ("k0s",)}
_TOKEN = re.compile(r"^[^#\n]*network_token[\"']?\s*:(?!\s*(\"\"|'')\s*$)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Facts(StepResult):
    """The state of a machine before the deployment. All values come from the machine, and are untrusted."""

    @property
    def arch(self) -> str:
        """The machine's CPU architecture: amd64, arm64, or "" for any other CPU."""
        return ARCHITECTURES.get(self.get("machine"), "")

    @property
    def kairos(self) -> str:
        """The machine's `kairos` command. It is a path, because sudo may not search /usr/local/bin."""
        return self.get("kairos") if self.get("kairos").startswith("/") else "/opt/kairos/current/bin/kairos"

    @property
    def files(self) -> dict[str, str]:
        """The text of each configuration file, by path."""
        lines: dict[str, list[str]] = {}
        current: list[str] = []
        for key, value in self.report:
            if key == "file":
                current = lines[value] = []
            elif key == "line":
                current.append(f"{value}\n")
        return {path: "".join(each) for path, each in lines.items()}

    @property
    def config_age(self) -> int | None:
        """Seconds since the machine's kairos.yaml was written, or None if that is unknown."""
        age = self.get("config-age")
        return int(age) if re.fullmatch(r"[0-9]{1,12}", age) else None

    @property
    def plugin_versions(self) -> dict[str, str]:
        """The version of each third party's plugin in the installed archive."""
        versions = third_party_versions(self.all("plugin"))
        versions.pop("kairos-core", None)  # it has the built-in plugins
        return versions

    @property
    def routes(self) -> Iterator[IPv4Network]:
        """The networks in the routing table, without default routes. /proc/net/route has them in little-endian hex."""
        for route in self.all("route"):
            with suppress(ValueError):
                address, mask = (".".join(map(str, bytes.fromhex(part)[::-1])) for part in route.split("/"))
                if (network := IPv4Network(f"{address}/{mask}")).prefixlen >= 8:
                    yield network


def find_problems(  # noqa: PLR0913 - the options are keywords
    facts: Facts,
    engine: str,
    config: ConfigFile | None,
    *,
    is_changing: bool = True,
    adopts: bool = False,
    how_to_copy: str = "",
) -> Iterator[str]:
    """Yield the reasons why a machine cannot join, each with its fix. `config` is None for a new network.

    The doctor checks the rest, once it can run there. Without `is_changing`, the machine gets no files.
    With `adopts`, it may have a Kubernetes already. `how_to_copy` says how this computer gets its file CONFIG.
    """
    if facts.get("system") != "Linux" or not facts.arch:
        yield f"it runs {facts.get('system')} on {facts.get('machine')}. Install a 64-bit Linux (amd64 or arm64)."
        return
    if facts.has("nixos") and not facts.has("service"):
        yield "it runs NixOS, where Kairos cannot install its services. Use another distribution."
        return
    if facts.has("kairos-os") and is_changing:
        yield _KAIROS_OS
        return
    if missing := [tool for tool in _TOOLS if not facts.get(f"program.{tool}")]:
        yield f"it lacks {', '.join(missing)}. Install the missing programs."
        return
    if conflict := _other_network(facts, config, how_to_copy):
        yield conflict
    elif facts.has("revoked"):
        yield f"it was revoked. If you trust it again, first run there as root: {facts.kairos} uninstall --purge"
    elif facts.has("left") and adopts:
        yield f"it has left a Kairos network. First run there as root: {facts.kairos} uninstall --purge"
    elif facts.get("kubernetes") and not facts.all("election") and not adopts:
        path = facts.get("kubernetes")
        advice = _ADOPT if "k3s" in path else "Uninstall that first."
        yield f"it already has a Kubernetes that Kairos did not set up ({path}). {advice}"
    if not facts.has("service"):
        yield from _system_problems(facts, engine, config)
        yield from disk_problems(facts)
    if is_changing:
        yield from persistence_problems(facts, engine)


def disk_problems(facts: Facts, extra_mb: int = 0) -> Iterator[str]:
    """Yield a problem for each read-only or too full file system. `extra_mb` is additional space needed in /opt."""
    for path in dict.fromkeys(facts.all("read-only")):
        remedy = _WRITABLE_BINARIES if path == "/usr/local/bin" else "Make it writable."
        yield f"{path} is read-only. {remedy}"
    needed: Counter[str] = Counter()
    free = {}
    for directory, size in NEEDED_MB.items():
        if disk := facts.disk(directory):
            needed[disk.mount] += size + (extra_mb if directory == "/opt/kairos" else 0)
            free[disk.mount] = disk.free_kb >> 10
    for mount, size in needed.items():
        if free[mount] < size:
            yield f"{mount} has {free[mount]} MB free, and needs {size} MB. Free some disk space."


def _system_problems(facts: Facts, engine: str, config: ConfigFile | None) -> Iterator[str]:
    if not facts.has("init"):
        yield "it runs neither systemd nor OpenRC. In a container, use kairos start as the entry point."
    yield from noexec_problems(facts, engine)
    missing = [name for name in _ENGINE_PROGRAMS.get(engine, ()) if not facts.get(f"program.{name}")]
    if missing and not (config and config.install_setting("source")):
        yield f"it lacks {' and '.join(missing)}, which the engine {engine} does not download. Install that first."


def _other_network(facts: Facts, config: ConfigFile | None, how_to_copy: str) -> str:
    """Return a problem if the machine has the token or the state of a Kairos network that is not that of `config`."""
    use = "To use that network, name its file with --config. Each of its machines has a copy."
    erase = (
        "To reuse the machine instead, and permanently lose its Kubernetes data and the backups that it holds, run "
        f"there as root: {facts.kairos} uninstall --purge"
    )
    ours = [(str(config.path), config.text)] if config else []
    for path, text in facts.files.items():
        if not _TOKEN.search(text):
            continue
        try:
            theirs = summarize_config([*ours, (path, text)])
        except KairosError as error:
            return f"its configuration is invalid: {error}"
        if config is None:  # usually the owner's own cluster, from a new laptop
            advice = how_to_copy if how_to_copy and path == CONFIG else use
            return f"it is in a cluster already, whose file it has in {path}. {advice} {erase}; rm {path}"
        if (theirs.network, theirs.network_id) != (config.summary.network, config.summary.network_id):
            return f"{path} has the token of another network. {use} {erase}; rm {path}"
    own = f"{config.summary.network[:8]}-{config.summary.network_id}.json" if config else None
    if facts.all("election") and own not in facts.all("election"):
        return f"/var/lib/kairos has the state of another network. {use} {erase}"
    return ""
