"""Updates masters whose nodes get other addresses, as when they leave the VPN.

etcd stores the address of each member, and k3s never updates it, so the masters cannot change one at a time.
Instead, all machines change together, and `kairos restore` starts etcd again from the data of one master.
A repeated command goes on to that restore.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from ipaddress import IPv4Network
from pathlib import Path

import click

from kairos_app.api.status import StatusDocument
from kairos_app.cli.output import printable
from kairos_app.cli.progress import confirm
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import KairosError
from kairos_core.host.files import write_whole
from kairos_deploy.bridge import Bridge
from kairos_deploy.builder.cache import digest
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import CONFIG
from kairos_deploy.machine import Machine
from kairos_deploy.processes import DeployError, follow_kairos, interruptible, run_kairos
from kairos_deploy.readiness import POLL
from kairos_sdk.system.directories import cache_directory

_PLAN = """\
The masters get other addresses, which etcd cannot follow. So all machines change at once, and etcd starts again from
the data of one master, after a backup. The API is down for some minutes, and the other masters' pods are replaced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressChange:
    """A change of the `masters` to the addresses of `subnet`, which is "" without the VPN.

    The restore ends the cluster's `generation`. `source` is the master with the newest data, or "" if all have that.
    """

    cluster_id: str
    generation: int
    subnet: str
    masters: list[str]
    source: str = ""

    @classmethod
    def unfinished(cls, status: StatusDocument) -> AddressChange | None:
        """Return the change that this computer has begun, unless a restore has ended it."""
        with suppress(OSError, ValueError, TypeError):
            change = cls(**json.loads(_record_of(status["cluster_id"] or "").read_bytes()))
            return change if change.generation == status["generation"] else None
        return None

    def save(self) -> None:
        """Remember the change. Without a quorum, k3s does not say that its address is the reason."""
        file = _record_of(self.cluster_id)
        with suppress(OSError):
            file.parent.mkdir(parents=True, exist_ok=True)
            write_whole(file, json.dumps(asdict(self)).encode())

    def forget(self) -> None:
        with suppress(OSError):
            _record_of(self.cluster_id).unlink()


def _record_of(cluster_id: str) -> Path:
    return cache_directory() / "new-addresses" / digest(cluster_id)


async def plan_new_addresses(files: Mapping[Machine, ConfigFile], bridge: Bridge, *, yes: bool) -> AddressChange | None:
    """Return the change if the masters share etcd, and these files give them other addresses, or just have.

    The user must agree to that. Raises KairosError.
    """
    running = [each for each in files if each.status.peer]
    if all(each.status.is_ready and not _moves(each, files[each]) for each in running):
        return None
    status = await bridge.status()
    if status is None or status["has_external_datastore"]:
        return None
    rows = [row for row in status["machines"] if (row["role"] or "").startswith("master") and row["state"] != "removed"]
    masters = {each: files[each] for each in running if any(row["peer"] == each.status.peer for row in rows)}
    if len(rows) == 1 or not masters or (change := _find_change(masters, status)) is None:
        return None
    if missing := [row["name"] for row in rows if row["peer"] not in change.masters]:
        state = "runs its agent" if change.source else "is ready"
        raise DeployError(
            "nothing was changed, because the masters must get their new addresses together. Make sure that "
            f"{printable(', '.join(missing))} {state}, and name all machines."
        )
    click.echo(_PLAN)
    with interruptible():
        confirm("Change the addresses?", yes=yes)
    if any(each.status.is_ready and _moves(each, config) for each, config in masters.items()):
        click.echo(printable((await run_kairos("backup", "create", f"--api={bridge.api}")).stdout.strip()))
    change.save()
    return change


def _find_change(masters: Mapping[Machine, ConfigFile], status: StatusDocument) -> AddressChange | None:
    """Return a new or an interrupted change, with the masters that can take part in it."""
    old = sorted((each for each in masters if _moves(each, masters[each])), key=lambda each: not each.status.is_ready)
    first = next(iter(masters))
    change = AddressChange(
        cluster_id=status["cluster_id"] or "",
        generation=status["generation"],
        subnet=_new_subnet(first, masters[first]),
        masters=[each.status.peer for each in old if each.status.is_ready],
    )
    changed = [each for each in masters if each not in old]
    earlier = AddressChange.unfinished(status)
    if earlier is None:
        is_interrupted = bool(old) and not all(each.status.is_ready for each in changed)
    else:  # with another subnet, the user goes back to the addresses that etcd has
        is_unfinished = bool(old) or not any(each.status.is_ready for each in changed)
        is_interrupted = earlier.subnet == change.subnet and bool(changed) and is_unfinished
    if not is_interrupted:
        return change if change.masters else None
    # The masters with the old addresses may have served the cluster since the others stopped.
    source = old[0].status.peer if old else (earlier and earlier.source) or first.status.peer
    return replace(change, masters=[each.status.peer for each in masters], source=source)


async def restart_etcd(change: AddressChange, bridge: Bridge, timeout: float) -> None:
    """Wait until the updated masters have stopped working, and restore the cluster. Raises DeployError."""
    deadline = time.monotonic() + timeout
    try:
        while not await _are_waiting(set(change.masters), bridge):
            if time.monotonic() > deadline:
                raise DeployError("the masters have not stopped in time")
            await asyncio.sleep(POLL)
        source = [f"--to={change.source}"] if change.source else []
        options = ("--yes", f"--timeout={timeout:.0f}s", f"--api={bridge.api}", *source)
        await follow_kairos("restore", *options, say=_print_progress)
    except DeployError as error:
        advice = "Run the command again to continue."
        raise DeployError(f"the machines are updated, but {str(error).rstrip('.')}. {advice}") from None
    change.forget()


def _print_progress(line: str) -> None:
    if "by its old address" not in line:  # that advice is for an owner who has not begun a restore
        click.echo(printable(line))


async def _are_waiting(masters: set[str], bridge: Bridge) -> bool:
    status = await bridge.status()
    rows = status["machines"] if status else ()
    return masters <= {row["peer"] for row in rows if row["alive"] and row["engine"] in ("starting", "failed")}


def _moves(machine: Machine, config: ConfigFile) -> bool:
    try:
        old = _node_subnet(machine.facts.files)
        new = _node_subnet(machine.facts.files | {CONFIG: config.text})
    except KairosError:  # the machine validates its files itself
        return False
    return not old.subnet_of(new) if old and new else old != new


def _new_subnet(machine: Machine, config: ConfigFile) -> str:
    with suppress(KairosError):
        return str(_node_subnet(machine.facts.files | {CONFIG: config.text}) or "")
    return ""


def _node_subnet(files: Mapping[str, str]) -> IPv4Network | None:
    summary = summarize_config(sorted(files.items()))
    return summary.vpn_subnet if summary.uses_vpn and summary.engine == "k3s" else None
