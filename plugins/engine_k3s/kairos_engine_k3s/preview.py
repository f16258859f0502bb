"""Explains each argument, variable and file of k3s for `kairos plan`. No I/O."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from types import MappingProxyType

from kairos_core import NodePlan, Role, Step, StepKind
from kairos_engine_k3s.arguments import ADDING, parse_arguments, take_secrets
from kairos_engine_k3s.flannel import carrier_of
from kairos_engine_k3s.hardware import flags_of, hardware_setting
from kairos_engine_k3s.launch import Launch, block_of, our_arguments
from kairos_engine_k3s.settings import AgentSettings, ServerSettings
from kairos_sdk.engine.hardware_flags import kept_flag_reason
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.definition import File

HIDDEN = "***"

_ARGUMENTS = MappingProxyType(
    {
        "node-name": "the machine's name in the network; it survives a reinstall",
        "node-ip": "the address by which other nodes reach this one; pinned, so that k3s never picks the elastic IP",
        "advertise-address": "pods and workers reach the API at the node's address, not at --node-external-ip",
        "flannel-iface": "pod traffic between nodes uses this interface",
        "kube-controller-manager-arg": "another master's controllers take over sooner when this one is lost",
        "kubelet-arg": "keeps memory back from pods; see the setting memory_reserve.enabled",
        "alsologtostderr": "with --log alone, the status and `kairos engine logs` would not see k3s' errors",
        "embedded-registry": "k3s.embedded_registry",
        "private-registry": "k3s.registries",
        "server": "the API server of the cluster to join",
        "cluster-init": "the first of several masters starts etcd, which the others join",
    }
)
_OURS = "set by Kairos"
_INHERITED = "a setting of the cluster, which every master inherits"
_SHARED = "p2p.auto.ha.external_db, where all masters keep the cluster's state; in a file, since it holds a password"


def steps_of(
    plan: NodePlan, launch: Launch, settings: tuple[ServerSettings, AgentSettings], files: Iterable[File]
) -> tuple[Step, ...]:
    """Explain a k3s start configuration for `kairos plan`. `files` are the service supervisor's files."""
    return (*_arguments(plan, launch, settings), *_variables(plan, launch, settings), *_files(launch, files))


def _arguments(plan: NodePlan, launch: Launch, settings: tuple[ServerSettings, AgentSettings]) -> Iterator[Step]:
    block = block_of(plan, *settings)
    theirs, _ = take_secrets(parse_arguments(block.args))
    ours = our_arguments(plan, settings[0])
    given = {str(argument) for argument in theirs}
    inherited = {text.partition("=")[0] for text in launch.inherited}
    other_section, other = ("k3s-agent", settings[1]) if plan.role.is_master else ("k3s", settings[0])
    of_other_role = {str(argument) for argument in flags_of(other.in_force) if hardware_setting(argument)}
    for text in launch.arguments[1:]:
        if text in given:
            why = _user_argument_reason(text, theirs, ours, _section(plan))
        elif text in of_other_role and text not in map(str, ours):
            why = kept_flag_reason(other_section)
        elif text.partition("=")[0] in inherited and text not in map(str, ours):
            why = _INHERITED
        else:
            why = _why(text, plan)
        carrier = carrier_of(launch, plan.attachment) if text.startswith("--flannel-iface=") else ""
        yield Step(StepKind.ARGUMENT, text, f"{why}; {carrier}" if carrier else why)


def _user_argument_reason(text: str, theirs: Sequence[Argument], ours: Sequence[Argument], section: str) -> str:
    name = next(argument.name for argument in theirs if str(argument) == text)
    replaced = [str(argument) for argument in ours if argument.name == name and name not in ADDING]
    return f"{section}.args" + (f", in place of {' '.join(replaced)}" if replaced and replaced != [text] else "")


def _why(text: str, plan: NodePlan) -> str:
    name, _, value = text.removeprefix("--").partition("=")
    if name == "server" and plan.rejoin:
        return "another master to join if this master's data is lost, so that it does not create a second cluster"
    if name != "tls-san":
        return _ARGUMENTS.get(name, _OURS)
    place = plan.attachment
    kind = "the elastic IP" if value == place.endpoint else "the node's address"
    kind = kind if value in (place.endpoint, place.node_ip) else "a further address of this machine"
    return f"the API server's certificate is valid for {kind}"


def _variables(plan: NodePlan, launch: Launch, settings: tuple[ServerSettings, AgentSettings]) -> Iterator[Step]:
    block = block_of(plan, *settings)
    section = _section(plan)
    _, secrets = take_secrets(parse_arguments(block.args))
    _, inherited = take_secrets(parse_arguments(map(shlex.quote, launch.inherited)))
    ours = {
        "K3S_TOKEN": "the join token, which a master encrypted for this node in the ledger"
        if plan.join
        else "the cluster's secret, with which masters join",
        "K3S_AGENT_TOKEN": "the join secret for workers only; it is the same on all masters",
        "K3S_URL": _ARGUMENTS["server"],
        "K3S_DATASTORE_ENDPOINT": _SHARED,
        "KAIROS_INTERFACE": "changes when the network interface is created again, so that k3s restarts",
    }
    for name in launch.environment:
        if name in secrets:
            why = f"{section}.args, moved here since every user of the machine can read arguments"
        elif name in block.env:
            why = f"{section}.env"
        elif name in inherited or (name == "K3S_DATASTORE_ENDPOINT" and plan.datastore is None):
            why = _INHERITED
        else:
            why = ours.get(name, _OURS)
        # A user's variable may hold a secret, whatever its name.
        value = launch.environment[name].get_secret_value() if name == "K3S_URL" else HIDDEN
        yield Step(StepKind.VARIABLE, f"{name}={value}", why)


def _files(launch: Launch, files: Iterable[File]) -> Iterator[Step]:
    for file in files:
        why = "holds the variables above" if file.mode == 0o600 and file.path.endswith(".env") else "runs the command"
        if file.path.endswith(".pem"):
            why = "p2p.proxy.ca"
        if not file.restarts:
            why = "a copy that survives upgrades of the system" if file.is_copy else "rotates the log"
        yield Step(StepKind.FILE, f"{file.path} {file.mode:04o}", why)
    for file in launch.registry_files:
        yield Step(StepKind.FILE, f"{file.path} {file.mode:04o}", "k3s.registries")
    for file in launch.manifests:
        runner = "the kubelet runs it by itself" if "/pod-manifests/" in file.path else "k3s deploys it"
        yield Step(StepKind.FILE, f"{file.path} {file.mode:04o}", f"from a network plugin: {runner}")


def _section(plan: NodePlan) -> str:
    return "k3s" if plan.role is not Role.WORKER else "k3s-agent"
