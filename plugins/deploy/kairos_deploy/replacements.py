"""Shows what a deployment replaces on installed machines, and asks before anything goes back."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping

from kairos_app.cli.progress import confirm
from kairos_app.doctor.partial_config import shown_settings
from kairos_app.install.bundled_plugins import is_older
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.deployed_builds import deployed_builds
from kairos_deploy.deployed_files import DeployedFiles
from kairos_deploy.facts import CONFIG
from kairos_deploy.file_losses import describe_losses
from kairos_deploy.file_settings import differing, settings_of
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.machine import Machine
from kairos_deploy.processes import DeployError, interruptible

_KEEP_PROGRAMS = "To keep the newer version, install it on this computer, or name it with --release."


def confirm_replacements(
    files: Mapping[Machine, ConfigFile], kairos: KairosSupply, deployed: DeployedFiles, *, yes: bool
) -> None:
    """Print the changes. Ask before objects, backups, or somebody's newer program or edit are lost.

    Raises KairosError.
    """
    remedies: dict[str, str] = {}
    has_losses = False
    for machine, config in files.items():
        for line in _downgrades(machine, kairos):
            machine.say(line)
            if machine.facts.get("build") not in deployed_builds(machine.name):
                remedies["programs"] = _KEEP_PROGRAMS
        text = machine.facts.files.get(CONFIG, config.text)
        if text == config.text:
            continue
        is_own = deployed.is_own(machine.name, text, machine.facts.config_age)
        if is_own or deployed.is_merged(machine.name, text, config.text):
            machine.say("its file gets your changes:")
        elif deployed.is_unknown(machine.name) and not sys.stdin.isatty():  # each job of a pipeline starts like this
            machine.say("warning: this computer has no record of its file, so these changes may undo somebody else's:")
        else:
            machine.say("its file has changes that this computer has not deployed. Replacing it would do this:")
            remedies.setdefault(
                "file", f"To keep the changes, copy them from {machine.name}:{CONFIG} to {config.path}."
            )
        for line in describe_changes(text, config.text) or ["only comments or the layout change"]:
            machine.say(f"  {line}")
        for line in describe_losses(text, config.text):
            machine.say(f"  ! {line}")
            has_losses = True
    if has_losses and not yes:
        _confirm_losses()
    if not remedies or yes:
        return
    advice = " ".join([*remedies.values(), "To go back anyway, add --yes."])
    if not sys.stdin.isatty():
        raise DeployError(f"nothing was changed, because this computer may be outdated. {advice}")
    with interruptible():
        confirm("This computer may be outdated. Replace what the machines have?", yes=False, advice=advice)


def _confirm_losses() -> None:
    advice = "To delete them, add --yes."
    if not sys.stdin.isatty():
        raise DeployError(f"nothing was changed, because the file deletes objects or backups. {advice}")
    with interruptible():
        confirm("Delete these objects or backups?", yes=False, advice=advice)


def _downgrades(machine: Machine, kairos: KairosSupply) -> Iterator[str]:
    installed = machine.facts.get("build")
    offered = kairos.build_for(machine)
    if is_older(offered.partition("-")[0], installed.partition("-")[0]):
        yield f"Kairos would go back from {installed} to {offered}"
    for name, version in machine.facts.plugin_versions.items():
        if is_older(offered := kairos.version_for(machine, name), version):
            yield f"the plugin {name} would go back from {version} to {offered}"


def describe_changes(old: str, new: str) -> list[str]:
    """Return a line for each setting that differs between two files, without secrets."""
    before = settings_of(old)
    after = settings_of(new)
    names = differing(before, after)
    shown_before = shown_settings(old, names)
    shown_after = shown_settings(new, names)
    lines = []
    for name in names:
        if name not in after:
            lines.append(f"- {name}: {shown_before[name]}")
        elif name not in before:
            lines.append(f"+ {name}: {shown_after[name]}")
        else:
            lines.append(f"~ {name}: {shown_before[name]} -> {shown_after[name]}")
    return lines
