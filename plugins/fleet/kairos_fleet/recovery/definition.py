"""Brings back the Kubernetes version and the applied settings of a backup, as part of a restore.

The command signs an order for each that differs. Such an order names the restore, and waits until that has happened.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import click

from kairos_core import ControlError, PeerId, Snapshot
from kairos_core.version import release_order
from kairos_fleet.apply.layers import Layer, Values, is_below, with_successors
from kairos_fleet.apply.limits import keeping_limits
from kairos_fleet.apply.snapshot_flags import keeping_snapshots
from kairos_fleet.client.own_settings import PATIENCE, own_reader
from kairos_fleet.client.release_upload import send_release
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.client.rollouts import POLL, Proposal, RolloutClient, order_for
from kairos_fleet.client.settings import SettingsFile, open_layers
from kairos_fleet.client.supported_versions import version_problem
from kairos_fleet.definition.kubernetes_target import Target, minor_of
from kairos_fleet.definition.record import KUBERNETES, SETTINGS, Definition
from kairos_fleet.recovery.choices import Machine
from kairos_fleet.recovery.outside_release import OutsideRelease
from kairos_fleet.recovery.session import MissingReleaseError, Session, Source
from kairos_fleet.rollout.drain_losses import general_warning
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.planning import Machine as RolloutMachine
from kairos_fleet.rollout.planning import plan_batches
from kairos_fleet.rollout.summary import Status
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.drain_obstacles import IGNORING_BUDGETS, UNKNOWN_BUDGETS
from kairos_sdk.offsite_settings import SECTION

START = 25.0
"""Seconds in which a restored master that is ready starts the rollouts of its restore."""


class Rollback:
    """The way from the cluster's definition to that of a backup. All methods raise KairosError.

    Nothing changes while a machine ignores the token's orders. With `needs_version`, or a `place` that has its files,
    the restore is refused unless it returns to the version of Kubernetes that wrote the backup. A backup without
    targets changes the version only if the new master could not restore it otherwise, or during an upgrade. With
    `ends_rollouts`, an upgrade or a change of settings that is in progress ends, because it would lead away from the
    backup's definition.

    The objects in an external database do not go back, so Kubernetes does not either, unless `version` is given.
    """

    def __init__(  # noqa: PLR0913 - options by keyword
        self,
        session: Session,
        source: Source,
        *,
        needs_version: bool = False,
        place: str | None = None,
        ends_rollouts: bool = False,
        version: str = "",
    ) -> None:
        self._session = session
        self._client = RolloutClient(session.client)
        self._place = place
        self.adapt_settings: Callable[[Sequence[Layer]], list[Layer]] | None = None
        """Changes the backup's settings for another network."""
        self.ignore_budgets = False
        """Whether the drains for another minor version stop pods despite their disruption budgets."""
        self.outside: OutsideRelease | None = None
        """The backup's Kubernetes in the outside copy."""
        self._source = ""  # the member that has the files from there
        self._needs_version = needs_version or place is not None
        if self._needs_version and session.signer.outdated:
            session.signer.require_contact()
        self._can_order = not session.signer.outdated
        self.current = Definition.from_json(self._client.definition) or Definition()
        targets = source.targets if self._can_order and self._client.definition else None
        self._settings = None if targets is None else targets.get(SETTINGS, {})
        self._orders: list[Order] = []
        self._settings_error = ""
        # Read now, together with the definition: a rollout may complete while the operator reads the plan.
        self._ends_rollouts = ends_rollouts
        self._ended = self._rollouts_in_progress() if ends_rollouts else {}
        self._release: Target | None = None
        self._known: Target | None = None
        self._too_old = ""  # why the backup's Kubernetes cannot come back
        if snapshot := source.snapshot:
            self._too_old = version_problem(snapshot.engine, version or self._version_of_objects(snapshot))
        if self._too_old and self._needs_version:
            raise self._refusal_of_old_backup()
        if snapshot and self._can_order and not self._too_old:
            version = version or self._version_of_objects(snapshot)
            last = self._client.orders().get(KUBERNETES)
            known = (*((last.target, last.previous) if last else ()), (targets or {}).get(KUBERNETES))
            known += (self.current.targets.get(KUBERNETES),)
            found = [Target.from_json(each) for each in known if each and each["version"] == version]
            self._known = max((Target(snapshot.engine, version), *found), key=lambda each: len(each.blobs))
            if targets is not None or self._needs_version or KUBERNETES in self._ended:
                self._release = self._known

    def stage(self, target: Machine, source: Source) -> str:
        """Make a node prepare the backup, as `Session.stage` does. Get the backup's Kubernetes for it if necessary."""
        if self._too_old:
            return self._stage_old_backup(target, source)
        self._bring_from_outside()
        if (origin := self._try_stage(target, source)) is None and self._release is None:
            self._release = self._known  # a machine may still have it
            origin = self._try_stage(target, source)
        if origin is not None:
            return origin
        assert self._release is not None
        self._session.say(f"{target.name} needs Kubernetes {self._release.version}, of which it has no copy.")
        try:
            self._release = send_release(self._client, self._release, self._place)
        except OperationError as error:
            raise ControlError(f"cannot get Kubernetes {self._release.version} for the restore: {error}") from None
        self._needs_version = True
        self._source = ""
        return self._session.stage(target, source, self._release.to_json())

    def _stage_old_backup(self, target: Machine, source: Source) -> str:
        """Prepare a backup of an unsupported Kubernetes for the version that the node has."""
        try:
            origin = self._session.stage(target, source)
        except MissingReleaseError:
            raise self._refusal_of_old_backup() from None
        if not self._session.staged_version:  # it would install the backup's version
            self._session.withdraw()
            raise self._refusal_of_old_backup()
        return origin

    def _refusal_of_old_backup(self) -> ControlError:
        return ControlError(
            f"nothing was changed, because {self._too_old}, which this backup is from. Restore it on a master that has "
            "the next minor version, if that is supported. Otherwise restore it with the Kairos that has made it, "
            "upgrade Kubernetes with that, and then upgrade Kairos"
        )

    def _bring_from_outside(self) -> None:
        """Give the machines the release in the outside copy, unless running masters keep it."""
        outside = self.outside
        if outside is None or self._source or self._release is None or self._release.version != outside.release.version:
            return
        running = self.current.kubernetes
        if running and self._session.cluster.ready_masters and set(outside.release.blobs) <= set(running.blobs):
            return
        try:
            self._source = str(outside.upload(self._session.client))
            self._release = outside.release
        except OperationError as error:  # a machine may have it, or --from
            self._session.say(f"Warning: cannot get Kubernetes from the copy: {error}.")

    def _try_stage(self, target: Machine, source: Source) -> str | None:
        """Return the ID of the prepared backup, or None if the node lacks the files of a release that it needs."""
        release = self._release
        try:
            origin = self._session.stage(target, source, release.to_json() if release else None)
        except MissingReleaseError:
            if self._known is None:
                raise
            return None
        if release and self._needs_version and self._session.staged_version != release.version:
            self._session.withdraw()
            return None
        return origin

    def continue_with(self, source: Source) -> Rollback:
        """Return the way to a later backup of the same cluster, which keeps the files that `stage` has fetched."""
        later = Rollback(self._session, source, place=self._place)
        if self._release and later._known and later._known.version == self._release.version:
            later._release = self._release
        return later

    def plan(self) -> list[str]:
        """Return the lines for the plan of the restore."""
        lines = []
        running = self.current.kubernetes
        if self._release and running and running.version != self._release.version:
            lines.append(f"- All machines return from Kubernetes {running.version} to {self._release.version}.")
            if minor_of(running.version) != minor_of(self._release.version) and len(self._client.machines()) > 1:
                lines.append(f"- {general_warning('each worker')}")
                budgets = IGNORING_BUDGETS if self.ignore_budgets else UNKNOWN_BUDGETS
                lines.append(f"- {budgets}")
        if self._settings not in (None, self.current.settings):
            lines.append("- The settings from `kairos apply` return to those in the backup.")
            if self.adapt_settings is None:
                lines += self._plan_for_outside_copy(self._settings or {})
        is_known = {KUBERNETES: self._release is not None, SETTINGS: self._settings is not None}
        for kind, title in self._ended.items():
            if is_known.get(kind):
                lines.append(f"- The rollout '{title}' ends, and the machines return to the state of the backup.")
        return lines

    def order(self, origin: str, masters: Collection[PeerId]) -> None:
        """Sign the orders for a restore that its first master has prepared. `masters` are those after it."""
        running = self.current.kubernetes
        release = self._release
        version = self._session.staged_version
        upgrade = self._upgrade_away_from(version)
        if release and version == release.version:
            is_other = running is not None and running.version != version
            if self._needs_version or self._is_unfinished(KUBERNETES) or is_other or upgrade or self._source:
                self._order_release(release, origin, masters, self._source)
        elif release:
            problem = f"the new master has no copy of Kubernetes {release.version}"
            if self._needs_version:
                self._session.withdraw()
                raise ControlError(f"nothing was changed, because {problem}. Install that version there")
            if version:
                self._session.say(f"The cluster will run {version}, because {problem}.")
        if upgrade and not (release and version == release.version):
            self._order_release(_release_before(upgrade, version), origin, masters)
        if self._settings is not None:
            try:
                self._order_settings(self._settings, origin, masters)
            except OperationError as error:
                self._session.say(
                    f"The applied settings stay as they are, because those of the backup cannot be read: {error}."
                )
                if self._settings != self.current.settings or self._is_unfinished(SETTINGS):
                    self._settings_error = str(error)

    def require_settings(self) -> None:
        """Raise ControlError if the plan has promised the backup's settings, and `order` could not read them."""
        if self._settings_error:
            raise ControlError(
                f"the cluster runs, but without the applied settings of its backup: {self._settings_error}. "
                "To set them again: kairos apply FILE"
            )

    def follow(self) -> None:
        """Show the progress of the restore's rollouts until they have ended."""
        deadline = time.monotonic() + START
        for order in self._orders:
            while all(each.id != order.id for each in self._client.summaries()):
                if time.monotonic() > deadline:
                    raise ControlError(f"the rollout '{order.title}' has not begun. See: kairos rollout status")
                time.sleep(POLL)
            click.echo(order.title)
            self._client.watch(order)

    def _version_of_objects(self, snapshot: Snapshot) -> str:
        """Return the newest version of Kubernetes that has written the objects that the restored master will serve."""
        running = self.current.kubernetes
        if snapshot.is_external and running and self.current.uid == snapshot.cluster_uid:
            return max(snapshot.version, running.version, key=release_order)
        return snapshot.version

    def _plan_for_outside_copy(self, target: Mapping[str, Any]) -> list[str]:
        """Say that the copy ends or changes. Its owner would otherwise rely on a copy that nobody writes."""
        signer = self._session.signer
        try:
            now = _outside_copy_in(open_layers(signer, self.current.settings)[0])
            if not now or now == (then := _outside_copy_in(open_layers(signer, target)[0])):
                return []
        except OperationError:  # `order` reports that
            return []
        effect = "returns to the destination and the access key in the backup" if then else "is not continued"
        return [f"- The copy outside the cluster {effect}. Afterwards, set it up again: kairos backup mirror"]

    def _rollouts_in_progress(self) -> dict[str, str]:
        """Return the title of each rollout that is running or paused, by kind."""
        unfinished = (each for each in self._client.summaries() if not each.has_completed)
        return {each.kind: each.title for each in unfinished if each.status in (Status.RUNNING, Status.PAUSED)}

    def _is_unfinished(self, kind: str) -> bool:
        """Return True if this restore supersedes a rollout in progress, or an earlier restore's waiting order."""
        if kind in self._ended:
            return True
        order = self._client.orders().get(kind)
        return bool(order and order.origin) and all(each.kind != kind for each in self._client.summaries())

    def _upgrade_away_from(self, version: str) -> Order | None:
        """Return the order in force for another version than the one that the new master has checked the backup with.

        It may have halted or been aborted after some machines, or have begun while the operator read the plan.
        """
        if not (self._ends_rollouts and version and self._can_order):
            return None
        client = RolloutClient(self._session.client)  # a client reads the orders only once
        order = client.orders().get(KUBERNETES)
        if order is None or order.target["version"] == version:
            return None
        return order if any(each.kind == KUBERNETES for each in client.summaries()) else None

    def _order_release(self, release: Target, origin: str, masters: Collection[PeerId], source: str = "") -> None:
        running = self.current.kubernetes
        title = f"Return to Kubernetes {release.version}"
        previous = running.to_json() if running else None
        proposal = Proposal(kind=KUBERNETES, title=title, machines=(), target=release.to_json(), previous=previous)
        self._sign(replace(proposal, masters_first=True), origin, masters, source)

    def _order_settings(self, target: Mapping[str, Any], origin: str, masters: Collection[PeerId]) -> None:
        """Order the backup's settings if they differ, or if only lost machines can give them to the remaining ones."""
        machines = [replace(each, is_master=each.peer in masters) for each in self._client.machines()]
        signer = self._session.signer
        layers, is_readable = open_layers(signer, target, [each for each in machines if each.is_alive])
        if self.adapt_settings:
            layers = self.adapt_settings(layers)
            if not (layers or self.current.settings or self._is_unfinished(SETTINGS)):
                return
        elif target == self.current.settings and is_readable and not self._is_unfinished(SETTINGS):
            return
        file = SettingsFile(signer, self._with_present_limits(layers, machines), machines)
        title = "Return to the settings of the backup"
        previous = self.current.settings
        proposal = Proposal(kind=SETTINGS, title=title, machines=(), target=file.target, previous=previous)
        self._sign(proposal, origin, masters, str(file.upload()))

    def _with_present_limits(self, layers: Sequence[Layer], machines: Sequence[RolloutMachine]) -> list[Layer]:
        """Return the backup's settings for these machines, except for those that would delete backups."""
        signer = self._session.signer
        successors = self._client.successors
        present = []
        last = self._client.orders().get(SETTINGS)
        for target in (self.current.settings, last.target if last else {}):  # some machines may have either
            with suppress(OperationError):  # only lost machines had the file
                present.append(with_successors(open_layers(signer, target)[0], successors))
        kept = with_successors(layers, successors)
        for each in filter(None, present):
            own_of = own_reader(RemoteClient(signer, PATIENCE))
            kept, names = keeping_limits(kept, each, machines, own_of)
            kept, flags = keeping_snapshots(kept, each, machines, own_of)
            for name in (*names, *flags):
                self._session.say(f"{name} stays as it is, because the backup's value would delete backups.")
        return kept

    def _sign(self, proposal: Proposal, origin: str, masters: Collection[PeerId], source: str = "") -> None:
        followers = (each for each in self._client.machines() if proposal.kind in each.accepts or each.peer in masters)
        machines = [replace(each, is_master=each.peer in masters) for each in followers]
        proposal = replace(proposal, is_lasting=True, origin=origin)
        order = order_for(proposal, plan_batches(machines, canary=False), source)
        order = replace(order, ignore_budgets=self.ignore_budgets)
        self._client.sign(order)
        self._orders.append(order)


def _outside_copy_in(layers: Sequence[Layer]) -> Values:
    return {key: value for layer in layers for key, value in layer.values.items() if is_below(key, [SECTION])}


def _release_before(upgrade: Order, version: str) -> Target:
    """Return the release with this version, with its files if an upgrade names them."""
    if upgrade.previous and upgrade.previous["version"] == version:
        return Target.from_json(upgrade.previous)
    return Target(upgrade.target["engine"], version)
