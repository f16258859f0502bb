"""Gives this machine's k3s to the agent, which then writes its own unit and restarts k3s once. Blocks."""

from __future__ import annotations

from dataclasses import replace

from kairos_core.system.files import is_present, sync_to_disk
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.survey import Survey
from kairos_engine_k3s.adoption.unit import UNITS
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk, aside_path


def prepare(survey: Survey, invocation: str, disk: Disk) -> Record:
    """Keep a copy of each file that will change, and save the record. k3s notices nothing. Raises EngineError."""
    launch = survey.installation.launch
    unit = f"{UNITS}/{launch.service}.service"
    kept = [name for name in (unit, f"{unit}.env", *survey.changes) if is_present(disk.path(name))]
    with datastore_errors("keep a copy of the files of k3s"):
        for name in kept:
            disk.keep_aside(name)
            sync_to_disk(disk.path(name).parent)
    record = Record(
        summary=survey.summary,
        service=survey.installation.unit.name,
        invocation=invocation,
        data_directory=launch.data_directory,
        changes=survey.changes,
        kept=kept,
    )
    record.save(disk)
    return record


def take_over(record: Record, disk: Disk) -> None:
    """Change the files, and make the k3s Kairos' own. This may be repeated at any time. Raises EngineError."""
    if disk.state().service:
        return
    with datastore_errors("change the files of k3s"):
        # After a power cut, the earlier unit must not start without its node name and token.
        for link in disk.path(UNITS).glob(f"*.wants/{record.service}.service"):
            link.unlink()
            sync_to_disk(link.parent)
        for name, text in record.changes.items():
            path = disk.path(name)
            if text is None:
                path.unlink(missing_ok=True)
                sync_to_disk(path.parent)
            else:
                mode = aside_path(path).stat().st_mode & 0o777 if name in record.kept else 0o600
                disk.write(File(name, text, mode))
    disk.remember(service=record.service, data_directory=record.data_directory)


def confirm(record: Record, disk: Disk) -> None:
    """Record that k3s has worked under Kairos. Raises EngineError."""
    if not record.confirmed:
        replace(record, confirmed=record.fingerprint(disk)).save(disk)
