"""The job `volumes`. It loads each part of the plugin only when this machine needs it."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core import ControlError, Finding, Job, JobHost, Metric, PeerService, Severity, Stream
from kairos_core.cluster.machine_names import safe_name
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
from kairos_core.model import Command, FindingKind, Remedy
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.retention import RetentionSettings
from kairos_volumes.settings import LOCAL_PATH, NAME, VolumeSettings
from kairos_volumes.topics import (
    HEALTH,
    HOLDERS,
    OFFSITE,
    OFFSITE_CLAIMS,
    RESTORES,
    has_volumes,
    of_master,
)
lazy from kairos_volumes.parts import Parts

if TYPE_CHECKING:
    from kairos_core.interfaces.job import Activity

DEFAULT_STATE = Path("/var/lib/kairos")
"""The state directory in which `remove` looks, since it gets no host."""


class VolumesJob(JobWithParts):
    """Backs up this node's volumes, holds the backups of other nodes, and on a master directs both."""

    name = NAME

    def __init__(
        self,
        settings: VolumeSettings | None = None,
        offsite: OffsiteSettings | None = None,
        retention: RetentionSettings | None = None,
    ) -> None:
        self._settings = settings or VolumeSettings()
        self._offsite = offsite or OffsiteSettings()
        self._retention = retention or RetentionSettings()
        self._parts: Parts | None = None

    def start_parts(self, supervisor: Supervisor) -> None:
        self._parts = None
        if (supervisor.host.state_directory / NAME).exists():
            self.parts().resume()
        supervisor.start("start", partial(self._start_needed_parts, supervisor.host))

    async def _start_needed_parts(self, host: JobHost) -> None:
        has_local_path = os.path.isdir(LOCAL_PATH)  # noqa: ASYNC240 - once, at the start
        async for _ in host.changes():
            if host.kubeconfig is not None and host.cluster is not None:
                self.parts().start("master")
            else:
                _mark_as_waiting(host)
            if has_volumes(host, host.me.peer):
                self.parts().start("owner")
            is_provisioned = host.engine is not None and host.engine.needs_storage_class
            if is_provisioned and (has_local_path or has_volumes(host, host.me.peer)):
                self.parts().start("directories")
            self._follow_offsite(host)

    def _follow_offsite(self, host: JobHost) -> None:
        if self._offsite.destination and self._offsite.volumes and not host.is_bridge:
            if self._count("count") or host.cluster_entries(OFFSITE):  # the copy may still have deleted claims
                self.parts().copy_offsite(self._offsite)
        elif (entries := host.cluster_entries(OFFSITE)) and host.me.peer in entries:  # from before a restart
            publish_entry(host, OFFSITE, None)
            publish_entry(host, OFFSITE_CLAIMS, None)

    def parts(self) -> Parts:
        """Return the parts of the plugin on this machine. Raises ControlError unless the job is running."""
        if self.supervisor is None:
            raise ControlError("the agent is still starting. Try again in a few seconds")
        if self._parts is None:
            self._parts = Parts(self.supervisor, self._settings, self._retention)
        return self._parts

    def examine(self) -> Sequence[Finding]:
        findings = [finding for _, finding in self._problems()]
        if more := self._count("more"):
            message = f"{more} more volumes have a problem"
            findings.append(Finding("volumes", Severity.NOTE, message, _LIST, code="more-volume-problems"))
        if self.supervisor and self._is_outdated():
            findings.append(_outdated_finding(self.supervisor.host))
        if self._parts is not None:
            findings += self._parts.findings.values()
        if self.supervisor and self.supervisor.host.cluster_entries(OFFSITE):
            from kairos_volumes.offsite.report import offsite_findings  # noqa: PLC0415 - most agents never need it

            findings += offsite_findings(self.supervisor.host)
        if not findings and self._count("recent") < self._count("count"):
            return [Finding("volumes", Severity.NOTE, self.facts()["volumes"], _LIST, code="volume-backups-pending")]
        return findings or [Finding(check, Severity.OK, text) for check, text in self.facts().items()]

    def facts(self) -> Mapping[str, str]:
        if not (count := self._count("count")):
            return {}
        backups = f"{self._count('recent')} of {count} have a recent backup"
        if self._is_outdated():
            backups = "the state of their backups is unknown, because the master's report is outdated"
        names = ", ".join(dict.fromkeys(claim for claim, *_ in self._problems() if claim))
        parts = [backups, f"check {names}" if names else ""]
        if self.supervisor and self.supervisor.host.cluster_entries(OFFSITE):
            from kairos_volumes.offsite.report import offsite_summary  # noqa: PLC0415 - most agents never need it

            parts.append(offsite_summary(self.supervisor.host))
        facts = {"volumes": "; ".join(filter(None, parts))}
        if uncopied := [claim for claim, finding in self._problems() if finding.code == "volume-no-copy"]:
            names = ", ".join(uncopied[:3]) + (f" and {len(uncopied) - 3} more" if len(uncopied) > 3 else "")
            facts["volume copies"] = f"none of {names}, whose backups are only on one machine. See: {_LIST}"
        return facts

    def activities(self) -> Sequence[Activity]:
        if self.supervisor is None:
            return ()
        host = self.supervisor.host
        orders = host.values(f"{NAME}/") if host.operator is None else host.signed_values(f"{NAME}/")
        if not (host.cluster_entries(RESTORES) or any("/move/" in key for key in orders)):
            return ()
        from kairos_volumes.activities import volume_activities  # noqa: PLC0415 - most agents never need it

        return list(volume_activities(host))

    def metrics(self) -> Sequence[Metric]:
        if not (count := self._count("count")):
            return ()
        recent = 0 if self._is_outdated() else self._count("recent")
        problem = "1 for a volume whose backups fail, are late, or are incomplete"
        return (
            Metric("volumes", "Volumes that should have backups", count),
            Metric("volumes_without_backup", "Volumes without a recent backup", count - recent),
            *(
                Metric(
                    "volume_problem", problem, 1, labels={"claim": claim, "reason": _without_numbers(finding.message)}
                )
                for claim, finding in self._problems()
                if claim
            ),
            *self._offsite_metrics(),
        )

    def _offsite_metrics(self) -> Sequence[Metric]:
        if not (self.supervisor and self.supervisor.host.cluster_entries(OFFSITE)):
            return ()
        from kairos_volumes.offsite.report import offsite_metrics  # noqa: PLC0415 - most agents never need it

        return offsite_metrics(self.supervisor.host)

    def remove(self) -> Sequence[str]:
        return self.remove_with_state(DEFAULT_STATE)

    def remove_with_state(self, state_directory: Path) -> Sequence[str]:
        from kairos_volumes.removal import remove_leftovers  # noqa: PLC0415 - agents never need it

        return list(remove_leftovers(state_directory / NAME))

    def _health(self) -> Mapping[str, Any]:
        return of_master(self.supervisor.host, HEALTH)[1] if self.supervisor else {}

    def _count(self, name: str) -> int:
        value = self._health().get(name)
        return value if isinstance(value, int) else 0

    def _is_outdated(self) -> bool:
        """Return True if a backup may have become late since the master's last report."""
        until = self._count("until")
        return bool(until and self.supervisor and time.time() + self.supervisor.host.clock_offset > until)

    def _problems(self) -> list[tuple[str, Finding]]:
        """Return each problem with its claim, which is empty for a problem with Kubernetes' objects."""
        problems = list(self._problems_of_master())
        if self.supervisor and any(
            "short" in entry for entry in self.supervisor.host.cluster_entries(HOLDERS).values()
        ):
            from kairos_volumes.holding.shortages import shortages  # noqa: PLC0415 - most agents never need it

            found = shortages(self.supervisor.host, {claim for claim, _ in problems})
            problems += [(each.subject, each) for each in found]
        return problems

    def _problems_of_master(self) -> Iterator[tuple[str, Finding]]:
        entry = self._health()
        if not entry.get("problems"):
            return
        from kairos_sdk.findings import read_details, with_details  # noqa: PLC0415 - most agents never need it
        from kairos_volumes import finding_kinds  # noqa: PLC0415

        with suppress(TypeError, ValueError):
            for (claim, is_wrong, message, remedy), reported in with_details(entry["problems"], entry.get("details")):
                details = read_details(reported, str(remedy), code=finding_kinds.PROBLEM.code, subject=str(claim))
                severity = Severity.WRONG if is_wrong else Severity.NOTE
                kind = finding_kinds.BY_CODE.get(details["code"])
                yield str(claim), Finding("volumes", severity, str(message), str(remedy), kind=kind, **details)


_LIST = Command("kairos volume list")

_OUTDATED = FindingKind("volume-report-outdated", delay=900)


def _outdated_finding(host: JobHost) -> Finding:
    """Return only a note if the master's absence, or this machine's, explains why the report is old."""
    message = "the master's report on the volumes is outdated, so their backups may be late"
    master = of_master(host, HEALTH)[0]
    # A bridge may start with each command, so it is always catching up.
    if master is None or not host.is_online(master) or (host.is_catching_up and not host.is_bridge):
        remedy = Remedy("a master reports again as soon as it is ready. See: ", Command("kairos status --watch"))
        return Finding("volumes", Severity.NOTE, message, remedy, kind=_OUTDATED)
    name = safe_name(next((each.name for each in host.cluster_members() if each.peer == master), ""), master)
    remedy = Remedy("look for the cause on that master: ", Command(f"kairos doctor {name}"))
    return Finding("volumes", Severity.WRONG, message, remedy, kind=_OUTDATED)


def _mark_as_waiting(host: JobHost) -> None:
    """Say that this master's restores do not advance without Kubernetes. Its entry may be from before a restart."""
    entries = host.cluster_entries(RESTORES)
    if entry := entries and entries.get(host.me.peer):
        waiting = {"step": "waiting for Kubernetes on the master", "is_waiting": True}
        publish_entry(host, RESTORES, {name: {**row, **waiting} for name, row in entry.items()})


def _without_numbers(message: str) -> str:
    """Hide the sizes and times in a message. In a label, each new value would start a new time series."""
    return re.sub(r"(?<= )[0-9][-0-9.:]*", "N", message)


def parts_of(job: Job | None) -> Parts:
    """Return the parts of a node's job `volumes`. Raises ControlError if the node does not run it."""
    if not isinstance(job, VolumesJob):
        raise ControlError(
            "this agent does not run the job 'volumes'. Add it to p2p.plugins.jobs, and restart the agent"
        )
    return job.parts()


class VolumesService(PeerService):
    """Passes the requests of peers to the job."""

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_sdk.peers.messages import answer  # noqa: PLC0415 - most workers never need it

        await answer(stream, lambda request: parts_of(host.job(NAME)).handle(stream.peer, request, stream))
