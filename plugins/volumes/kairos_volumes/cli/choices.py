"""Chooses the backups and the node of a restore. No I/O. These functions raise ControlError."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Mapping, Sequence

from kairos_core import ControlError
from kairos_core.cluster.machine_lookup import MachineNames, match_machines
from kairos_core.cluster.machine_names import unknown_name_message
from kairos_volumes.catalog.backups import Backup, Document, format_time
from kairos_volumes.places import Place
from kairos_volumes.record import has_shrunk


class Doubt(ControlError):
    """The newest backup is not a safe choice. The operator must choose one of `candidates`; the first is the safer.

    If the only doubt is that the claims of a pod have different newest backups, `common` is the newest that all have.
    """

    def __init__(self, claim: str, reason: str, candidates: Mapping[str, Backup], common: Backup | None = None) -> None:
        self.common = common
        self.reason = reason
        self.candidates = candidates
        super().__init__(self.advice(["kairos", "volume", "restore", claim]))

    def advice(self, command: Sequence[str], options: Sequence[str] = ()) -> str:
        """Return the reason, and the command for each candidate."""
        lines = (
            f"\n  {label}, {each}: {shlex.join([*command, each.record.id, *options])}"
            for label, each in self.candidates.items()
        )
        return f"{self.reason}. Name the backup to restore.{''.join(lines)}"


def choose_backups(
    volumes: Sequence[Document], backups: Mapping[str, Sequence[Backup]], name: str | None
) -> dict[str, Backup]:
    """Return a backup for each of the claims that are frozen together. `name` is a backup of the first one."""
    claims = [each["claim"] for each in volumes]
    for volume in volumes[1:]:
        if backups[claims[0]] and not backups[volume["claim"]]:
            raise ControlError(_without_backup(volume["claim"], claims[0]))
    if name is not None:
        first = choose_backup(volumes[0], backups[claims[0]], name)
        others = {each["claim"]: _partner_of(first, each, backups[each["claim"]]) for each in volumes[1:]}
        return {claims[0]: first, **others}
    chosen = {each["claim"]: choose_backup(each, backups[each["claim"]], None) for each in volumes}
    if len({each.record.id for each in chosen.values()}) > 1:
        good = [[it for it in _by_owners(each, backups[each["claim"]]) if it.record.is_good] for each in volumes]
        shared = set.intersection(*({it.record.id for it in each} for each in good))
        if whole := next((each for each in good[0] if each.record.id in shared), None):
            reason = (
                f"the newest backups of {' and '.join(claims)} are from different moments, and may not fit together"
            )
            raise Doubt(claims[0], reason, {"The newest of all claims": whole}, common=whole)
    return chosen


def _without_backup(claim: str, other: str) -> str:
    namespace, _, name = claim.partition("/")
    return (
        f"a pod uses {other} together with {claim}, of which no backup was found. If its holders are offline, start "
        f"them. To go on without a backup of it: kubectl -n {namespace} annotate pvc {name} kairos.io/backup=no"
    )


def _partner_of(backup: Backup, volume: Document, backups: Sequence[Backup]) -> Backup:
    """Return another claim's backup from the same moment, or else its complete one that is nearest in time."""
    record = backup.record
    same_author = [each for each in backups if each.record.author == record.author]
    together = [each for each in same_author if record.group and each.record.group == record.group]
    complete = [each for each in (*same_author, *_by_owners(volume, backups)) if not each.record.missing]
    if not (together or complete):
        raise ControlError(_without_backup(volume["claim"], record.claim))
    return min(together or complete, key=lambda each: abs(each.record.time - record.time))


def choose_backup(volume: Document, backups: Sequence[Backup], name: str | None) -> Backup:
    """Return the named backup, or else the newest one if that is a safe choice. Raises Doubt if it is not."""
    claim = volume["claim"]
    backups = sorted(backups, key=lambda each: -each.record.time)
    if not backups:
        raise ControlError(
            f"no backup of {claim} was found. If its holders are offline, start them. See: kairos volume list {claim}"
        )
    if name is not None:
        return _named(claim, backups, name)
    if not (trusted := _by_owners(volume, backups)):
        reason = f"the backups of {claim} are from an earlier claim of that name, or from another machine"
        raise Doubt(claim, reason, {"The newest": backups[0]})
    if (newest := max(trusted, key=lambda each: each.record.time)) is not trusted[0]:
        if not _has_superseded(volume, newest, trusted[0]):
            reason = f"{claim} has moved, and an earlier node has a newer backup than its last one"
            raise Doubt(claim, reason, {"From its last node": trusted[0], "From the earlier node": newest})
        trusted.sort(key=lambda each: -each.record.time)
    if newest.holders:  # an export is expected to be older
        _require_current(volume, newest, backups)
    _require_no_break(claim, trusted, backups)
    _require_best_kind(volume, trusted)
    return newest


def choose_replacement(volume: Document, backups: Sequence[Backup]) -> Backup | None:
    """Return a claim's newest backup, whatever was restored before. Raises Doubt if it is not a safe choice."""
    own = sorted((each for each in backups if each.record.uid == volume["uid"]), key=lambda each: -each.record.time)
    if not own:
        return None
    _require_no_break(volume["claim"], own, backups)
    _require_best_kind(volume, own)
    return own[0]


def is_named(backup: Backup, name: str) -> bool:
    """Return True if a name is the start of a backup's ID or digest."""
    return bool(name) and any(each.startswith(name.lower()) for each in (backup.record.id, backup.record.digest))


def _named(claim: str, backups: Sequence[Backup], name: str) -> Backup:
    named = [each for each in backups if is_named(each, name)]
    if not named:
        raise ControlError(f"no backup of {claim} named {name!a}. Newest: {', '.join(map(str, backups[:3]))}")
    if len(named) > 1:
        found = ", ".join(f"{each.record.digest[:24]} for {each}" for each in named[-3:])
        raise ControlError(f"several backups of {claim} are named {name!a}. Use a longer name: {found}")
    return named[0]


def _by_owners(volume: Document, backups: Sequence[Backup]) -> list[Backup]:
    """Return the backups by the machines that Kubernetes names as a volume's owners: the latest owner's newest first.

    Any node can sign a backup with any claim's name, and a node that has returned may have a stale copy.
    """
    ours = sorted((each for each in backups if each.record.uid == volume["uid"]), key=lambda each: -each.record.time)
    return [each for owner in machines_of(volume) for each in ours if str(each.record.author) == owner]


def machines_of(volume: Document) -> list[str]:
    """Return the peer IDs of a volume's owners, the latest first, also of those that a restored cluster lacks."""
    place = Place.from_json(volume.get("place"))
    return (place.machines if place.is_ahead else str(volume["machines"])).split(",")


def _has_superseded(volume: Document, restored: Backup, last: Backup) -> bool:
    """Return True if a restore or a move has put a backup on the volume's node, which has taken none since `last`.

    The signed order names both by their digests, because an ID can be copied, and a node's clock can be wrong.
    """
    arrival = Place.from_json(volume.get("place")).arrival
    if arrival is None or arrival.supersedes != last.record.digest:
        return False
    is_last_of_move = arrival.is_move and restored.record.order == arrival.id  # it is taken after the order is signed
    return is_last_of_move or restored.record.digest == arrival.digest


def _require_current(volume: Document, newest: Backup, backups: Sequence[Backup]) -> None:
    """Raise Doubt if the volume is known to have had other data since the newest backup that was found."""
    claim = volume["claim"]
    if (reported := (volume.get("report") or {}).get("time", 0)) > newest.record.time:
        reason = f"{claim} has a backup of {format_time(reported)}, but its holders are offline. Start them, if you can"
        raise Doubt(claim, reason, {"The newest that is online": newest})
    arrival = Place.from_json(volume.get("place")).arrival
    if arrival is None or arrival.is_move or arrival.backup in ("", newest.record.id):
        return
    if newest.record.after_restore == arrival.id:  # whatever the clocks say
        return
    if arrival.time < newest.record.time and arrival.supersedes != newest.record.digest:
        return
    restored = next((each for each in backups if each.record.id == arrival.backup), None)
    if restored is None and arrival.backup_time > newest.record.time:
        reason = (
            f"{claim} has had newer data than any online machine holds: it was restored from the backup "
            f"{arrival.backup} of {format_time(arrival.backup_time)}. Start its holders, if you can"
        )
        raise Doubt(claim, reason, {"The newest that is online": newest})
    candidates = {"Restored last": restored} if restored else {}
    reason = f"{claim} was taken back to the backup {arrival.backup} after its newest backup"
    raise Doubt(claim, reason, {**candidates, "The newest": newest})


def _require_no_break(claim: str, trusted: Sequence[Backup], backups: Sequence[Backup]) -> None:
    newest, *older = trusted
    reason = newest.record.break_reason
    before = next((each for each in (*older, *backups) if each.record.id == newest.record.before_break), None)
    # A stored record without a directory ID has no mark for a break, so only the sizes can show one.
    if not (reason or newest.record.directory or newest.record.missing):
        before = next((each for each in older if has_shrunk(each.record.size, newest.record.size)), None)
        reason = "it has shrunk to less than half" if before else ""
    if reason:
        candidates = {"Before that": before} if before else {}
        raise Doubt(claim, f"the data of {claim} has a break: {reason}", {**candidates, "The newest": newest})


def _require_best_kind(volume: Document, trusted: Sequence[Backup]) -> None:
    claim = volume["claim"]
    newest = trusted[0]
    complete = [each for each in trusted if not each.record.missing]
    good = complete if volume["mode"] == "live" else [each for each in complete if each.record.is_good]
    good.sort(key=lambda each: each.record.id != newest.record.last_good)  # that one is good for the whole group
    if newest.record.missing:
        candidates = {"Complete": (good or complete)[0]} if complete else {}
        reason = f"the newest backup of {claim} is incomplete: {newest.record.missing}"
        raise Doubt(claim, reason, {**candidates, "Incomplete": newest})
    if good and newest not in good:
        reason = f"the newest backup of {claim} may be inconsistent, because {newest.record.live}"
        raise Doubt(claim, reason, {"Consistent": good[0], "The newest": newest})


def _named_node(name: str, nodes: Sequence[Document], machines: Sequence[Document]) -> Document:
    """Return the one of the online `nodes` that a user has named. `machines` are all in the cluster's status."""
    online = {each["peer"]: each for each in nodes}
    rows = {each["peer"]: each for each in machines}
    rows |= {peer: {**rows.get(peer, {}), **node} for peer, node in online.items()}
    named = match_machines(name, rows, lambda peer: MachineNames.from_json(rows[peer]))
    found = [online[peer] for peer in named if peer in online]
    if not found:
        raise ControlError(f"among the online nodes, {unknown_name_message(name, [each['name'] for each in nodes])}")
    if len(found) > 1:
        raise ControlError(f"several machines are named {name!a}. Use a peer ID from: kairos status")
    if conflict := found[0].get("conflict"):
        raise ControlError(f"{found[0]['name']} cannot take the volume: {conflict}. Choose another node")
    return found[0]


def choose_node(  # noqa: PLR0913 - the options are keywords
    volume: Document,
    nodes: Sequence[Document],
    name: str | None,
    holders: Collection[str],
    others: Sequence[Document] = (),
    *,
    machines: Sequence[Document] = (),
) -> Document:
    """Return the named node.

    Otherwise, prefer the volume's own node, then that of the `others` of its group, then one that suits its pods. Of
    several, prefer a holder.
    """
    if name is not None:
        return _named_node(name, nodes, machines)
    conflicts = [f"{each['name']}: {each['conflict']}" for each in nodes if each.get("conflict")]
    nodes = [each for each in nodes if not each.get("conflict")]
    usable = (
        [each for each in nodes if each["node"] == volume["node"]]
        or [each for each in nodes if any(is_on(other, each) for other in others)]
        or [each for each in nodes if each["suits_pods"]]
        or [each for each in nodes if each["takes_pods"]]
    )
    if not usable and conflicts:
        raise ControlError(f"no node that takes pods has a free directory for the volume. {conflicts[0]}")
    if not usable:
        raise ControlError("every online node is cordoned or tainted. Choose one with --to NODE")
    return min(usable, key=lambda each: (each["peer"] != owner_of(volume), each["peer"] not in holders, each["name"]))


def owner_of(volume: Document) -> str:
    """Return the peer ID of the machine that has a volume's data, or ""."""
    return str(volume["machines"].partition(",")[0])


def is_on(volume: Document, node: Document) -> bool:
    """Return True if a volume is in use on a node."""
    return bool(owner_of(volume) == node["peer"] and not volume["is_stranded"])
