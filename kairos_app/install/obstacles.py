"""Finds what will keep this machine out of a cluster, with the doctor's checks, before its agent starts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from kairos_app.doctor.file_permissions import Document
from kairos_app.doctor.host_checks import examine_requirements, look, possible_previews
from kairos_app.doctor.plugin_settings import as_the_agent
from kairos_app.health.cluster_checks import configuration_advice
from kairos_app.install.agent_config import agent_config
from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_core.registry.registry import load_plugins
from kairos_sdk.findings import FIRST_START_NOTES

_HARMLESS = frozenset(("nft-missing", "secrets-readable"))
"""The problems despite which a cluster forms. Kubernetes may also bring `nft` with it."""

_MAY_COME_FROM_CLUSTER = frozenset(("k3s-missing", "k0s-missing"))
"""Only the running agent can tell whether its cluster keeps the files of a release."""

_UNCERTAIN = _MAY_COME_FROM_CLUSTER | {"check-failed", "os-version-hidden"}
"""The problems that `kairos install` reports, although the machine may join."""


def find_obstacles(documents: Sequence[Document], state: Path) -> list[Finding]:
    """Check the running machine for an agent with these files and this state directory.

    A check that fails becomes a finding, because it must not prevent the installation.
    """
    found: list[Finding] = []
    try:
        installed = load_plugins()
        config, plugins = as_the_agent(agent_config(documents, installed, state), installed)
        found.extend(configuration_advice(each, config.mistakes) for each in config.mistakes)
        findings = examine_requirements(look(documents, state), config, plugins, possible_previews(config, plugins))
        found.extend(obstacles_among(findings))
    except Exception as error:
        message = f"not all checks of this machine have run, because one failed with {type(error).__name__}"
        remedy = Remedy("see the error with ", Command("kairos doctor"))
        found.append(Finding("checks", Severity.WRONG, message, remedy, code="check-failed"))
    return found


def is_certain(obstacle: Finding) -> bool:
    """Return True if the machine cannot work as its files say, and False if it only may not."""
    return obstacle.verdict is Severity.WRONG and obstacle.code not in _UNCERTAIN


def is_harmful(obstacle: Finding) -> bool:
    """Return True if the start of Kubernetes would break another program of the machine."""
    return obstacle.verdict is Severity.WRONG and obstacle.code == "web-ports-in-use"


def obstacles_among(findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the problems that can keep a cluster from forming, and the notes that predict a failure."""
    for each in findings:
        if each.code in _MAY_COME_FROM_CLUSTER:
            exception = ". Nothing is needed if this machine joins a cluster that keeps a copy of it"
            yield replace(each, remedy=Remedy(Remedy.of(each), exception))
        elif each.code in FIRST_START_NOTES or (each.verdict is Severity.WRONG and each.code not in _HARMLESS):
            yield each
