"""Explains each argument, variable and file of k0s for `kairos plan`. No I/O."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from dataclasses import replace
from types import MappingProxyType

from kairos_core import Join, NodePlan, Preview, Step, StepKind
from kairos_engine_k0s.arguments import hardware_setting, parse_arguments
from kairos_engine_k0s.launch import Launch
from kairos_engine_k0s.ports import inbound_of
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings
from kairos_engine_k0s.tokens import sample_token
from kairos_sdk.engine.hardware_flags import kept_flag_reason
from kairos_sdk.service.definition import File

_ARGUMENTS = MappingProxyType(
    {
        "config": "k0s.yaml is generated from the plan (addresses, storage) and k0s.config",
        "enable-worker": "masters run pods too; otherwise a single master would run none",
        "no-taints": "pods may run on masters",
        "kubelet-extra-args": "the node's name and address in the network; pinned, so that no other address is taken",
        "token-file": "the cluster's join token; in a file, since every user can read arguments",
    }
)


def showable(plan: NodePlan) -> NodePlan:
    """Add a dummy join token to the Kubernetes configuration, for `kairos plan`. Only masters have the real one."""
    return plan if plan.join is None else replace(plan, join=Join("https://master.invalid:6443", sample_token()))


def preview_of(
    launch: Launch, settings: tuple[ControllerSettings, WorkerSettings], program: str, files: Iterable[File]
) -> Preview:
    """Explain a k0s start configuration for `kairos plan`. `files` are the service supervisor's files."""
    block, section = (settings[0], "k0s") if launch.is_controller else (settings[1], "k0s-worker")
    theirs = frozenset(map(str, parse_arguments(block.in_force.args)))
    steps = [
        *(Step(StepKind.ARGUMENT, text, _why(text, theirs, section)) for text in launch.arguments[1:]),
        *(Step(StepKind.VARIABLE, f"{name}=***", f"{section}.env") for name in launch.environment),
        *_files(launch, files),
    ]
    return Preview(launch.service, f"{program} {launch.role}", tuple(steps), inbound_of(launch))


def _why(text: str, theirs: frozenset[str], section: str) -> str:
    name = text.lstrip("-").partition("=")[0]
    if text in theirs or not name:
        return f"{section}.args"
    if any(map(hardware_setting, parse_arguments([shlex.quote(text)]))):
        return kept_flag_reason("k0s-worker" if section == "k0s" else "k0s")
    why = _ARGUMENTS.get(name, "a setting of the cluster, which every master inherits")
    return f"{why}; and the memory that is kept back from pods" if "-reserved=memory=" in text else why


def _files(launch: Launch, files: Iterable[File]) -> Iterator[Step]:
    reasons = [
        (file, "holds the variables above" if file.path.endswith(".env") else "runs the command") for file in files
    ]
    if launch.configuration is not None:
        reasons.append((launch.configuration, "the file for --config"))
    if launch.token is not None:
        reasons.append((launch.token, "the file for --token-file"))
    reasons += [(file, "from a network plugin: k0s runs it") for file in launch.manifests]
    for file, why in reasons:
        yield Step(StepKind.FILE, f"{file.path} {file.mode:04o}", why)
