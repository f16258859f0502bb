"""Compares what the machines run with the cluster's definition. No I/O."""

from __future__ import annotations

import re
import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import groupby
from typing import Any

from kairos_core import Finding, PeerId, Severity
from kairos_core.model import Command, Remedy
from kairos_core.version import release_order
from kairos_fleet.definition.kubernetes_target import Target
from kairos_fleet.definition.record import KUBERNETES, SETTINGS, Definition, Shared, may_be_same
from kairos_fleet.inventory.versions import Machine
from kairos_fleet.rollout.order import Mode, Order
from kairos_fleet.rollout.state import Step
from kairos_fleet.rollout.view import View

AGENT = "agent"
DATA = "data"

REPAIR = Command("kairos apply")

SHOWN = 5
"""Findings in a status, and machines that one finding names."""

_RELEASE = re.compile(r"v?\d+\.\d+\.\d+[\w.+-]*", re.ASCII)
"""A version that is safe in a command that the status suggests. Machines report their own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The versions and settings that one machine reports. Empty values are unknown.

    `settings_problem` says how it differs from the applied settings with the hash `settings`. Only a master reports
    `shared`, the names of those that it sets itself (`own`), and the `uid` of the data that it serves.
    """

    engine: str = ""
    kubernetes: str = ""
    agent: str = ""
    settings: str = ""
    settings_problem: str = ""
    shared: Mapping[str, Shared] | None = None
    own: Collection[str] = ()
    uid: str = ""
    is_from_os_image: bool = False


@dataclass(frozen=True, slots=True)
class Difference:
    """One way in which a machine differs. `kind` is a kind of rollout, or DATA. `peer` is the machine's peer ID."""

    peer: str
    kind: str
    problem: str
    remedy: str = REPAIR
    severity: Severity = Severity.WRONG
    setting: str = ""  # the name of one of the masters' shared settings

    def to_json(self) -> dict[str, Any]:
        """Return the fields, and the `commands` of the remedy."""
        return {**asdict(self), "commands": list(Remedy(self.remedy).commands)}


def differences(definition: Definition, view: View, reports: Mapping[PeerId, Report]) -> list[Difference]:
    """Return the differences of these machines, except those that a rollout is about to repair or has to explain."""
    found = []
    for peer, report in reports.items():
        compared = _compare(definition, str(peer), report, is_master=peer in view.masters)
        found += [each for each in compared if not _is_changing(view, peer, each.kind)]
    return found


def findings(found: Sequence[Difference], view: View) -> list[Finding]:
    """Return one finding for each group of machines with the same difference, the serious ones first."""

    def key(each: Difference) -> tuple[bool, str, str, Severity]:
        return each.severity is not Severity.WRONG, each.problem, each.remedy, each.severity

    result = []
    for (_, problem, remedy, severity), group in groupby(sorted(found, key=key), key):
        same = list(group)
        names = sorted(view.name(PeerId.parse(each.peer)) for each in same)
        # The subject names no machine, so that it stays the same while machines join or leave the group.
        subject = f"{same[0].setting or same[0].kind} {zlib.crc32(problem.encode(errors='replace')):08x}"
        verb = "differs" if len(names) == 1 else "differ"
        message = f"{_listed(names)} {verb} from the cluster's definition: {problem}"
        result.append(Finding("definition", severity, message, remedy, code="definition-differs", subject=subject))
    return result[:SHOWN]


def kept_versions(machines: Collection[Machine], order: Order | None) -> list[Finding]:
    """Return a note for each version of Kubernetes that is newer than a machine's settings and the last `order`."""
    ordered = str(order.target.get("version", "")) if order else ""
    kept: dict[tuple[str, str], list[str]] = {}
    for each in machines:
        expected = max(each.expected_kubernetes, ordered, key=release_order)
        is_known = each.expected_kubernetes and all(map(_RELEASE.fullmatch, (each.kubernetes, expected)))
        if is_known and not each.is_from_os_image and release_order(each.kubernetes) > release_order(expected):
            kept.setdefault((each.kubernetes, expected), []).append(each.name)
    result = []
    for (version, expected), names in sorted(kept.items())[:SHOWN]:
        message = f"the newer {version} is kept on {_listed(sorted(names))}, where another tool has replaced {expected}"
        remedy = Remedy("to give it to all machines, also new ones: ", Command(f"kairos upgrade kubernetes {version}"))
        result.append(Finding("versions", Severity.NOTE, message, remedy, code="newer-version-kept", subject=version))
    return result


def version_remedy(release: Target, *, is_from_os_image: bool) -> str:
    """Return how a machine gets the cluster's version of Kubernetes."""
    if release.files:
        return REPAIR
    if is_from_os_image:  # the command would hide the Kubernetes of all later images
        return f"upgrade the OS to an image with {release.version}"
    return Command(f"kairos upgrade kubernetes {release.version}")


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:SHOWN]) + (f" and {len(names) - SHOWN} more" if len(names) > SHOWN else "")


def _compare(definition: Definition, peer: str, report: Report, *, is_master: bool) -> Iterator[Difference]:
    release = definition.kubernetes
    if (
        release
        and report.kubernetes != release.version
        and all(map(_RELEASE.fullmatch, (report.kubernetes, release.version)))
    ):
        problem = f"Kubernetes is {report.kubernetes}, not {release.version}"
        remedy = version_remedy(release, is_from_os_image=report.is_from_os_image)
        if is_master and release_order(report.kubernetes) > release_order(
            release.version
        ):  # an upgrade has not been finished
            remedy = Command(f"kairos upgrade kubernetes {report.kubernetes}")
            if report.is_from_os_image:
                remedy = f"upgrade the OS of the other masters to an image with {report.kubernetes}"
        yield Difference(peer, KUBERNETES, problem, remedy)
    if definition.agent and report.agent not in ("", definition.agent):
        problem = f"Kairos is {report.agent}, not {definition.agent}"
        remedy = Command("kairos upgrade agent ARCHIVE")
        yield Difference(peer, AGENT, problem, remedy, Severity.NOTE)
    if report.settings_problem and report.settings == definition.settings.get("sha256", ""):
        yield Difference(peer, SETTINGS, report.settings_problem)
    if report.uid not in ("", definition.uid):
        remedy = Remedy(
            "undo the change to its datastore, or restore a backup, without the changes since then. See: ",
            Command("kairos backup list"),
        )
        yield Difference(peer, DATA, "the API server has the data of another cluster", remedy)
    if definition.shared is not None and report.shared is not None:
        for name in sorted({*definition.shared, *report.shared}):
            wanted, actual = (
                table[name].shown if name in table else "not set" for table in (definition.shared, report.shared)
            )
            if name in definition.shared and name in report.shared and may_be_same(wanted, actual):
                continue
            if name not in definition.shared and report.agent not in ("", definition.agent):
                continue  # a newer Kairos may report more settings
            problem = f"{name} is {actual}, but {wanted} for the cluster"
            if name in report.own:
                remedy = f"give {name} the same value in the files of all masters"
                yield Difference(peer, SETTINGS, problem, remedy, Severity.NOTE, setting=name)
            else:
                yield Difference(peer, SETTINGS, problem, setting=name)


def _is_changing(view: View, peer: PeerId, kind: str) -> bool:
    order = view.orders.get(kind)
    if order is None or order.mode is Mode.ABORTED:
        return False
    return not order.has_completed or (
        order.applies_to(peer) and view.step(peer, order) not in (Step.DONE, Step.FAILED)
    )
