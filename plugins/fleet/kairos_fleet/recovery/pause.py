"""Pauses the API for only as long as the command lives. `kairos_fleet.pause_lease` has the rules."""

from __future__ import annotations

import secrets
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from kairos_core import ControlError, KairosError, PeerId
from kairos_core.crypto.seal import seal_for
from kairos_fleet.pause_lease import CONTEXT, PREFIX, RENEWAL, Lease
from kairos_fleet.recovery.choices import Cluster, Machine
from kairos_fleet.recovery.session import SILENCE, Session, Source


@contextmanager
def expiring_pause(session: Session, master: Machine) -> Iterator[Pause]:
    """Like `Session.paused`, but `master` ends the pause if this command is killed or sleeps. Raises KairosError."""
    with session.paused():
        pause = Pause(session, master)
        try:
            with pause.renewed():
                yield pause
        except ControlError as error:
            if pause.has_ended_early():
                raise ControlError(
                    "the pause of the API has expired or was cancelled, so this command has not moved any data. "
                    "Run it again"
                ) from error
            raise


class Pause:
    """The present pause, in which the data of `master` is moved. Methods raise KairosError."""

    def __init__(self, session: Session, master: Machine) -> None:
        self._session = session
        self._master = master
        self._generation = session.cluster.generation
        self._lease: Lease | None = None
        self._is_held = False
        self._writing = threading.Lock()
        if master.progress.checks_data:  # a master of 0.8.0 neither ends a pause nor holds one
            order = self._sealed_order()
            self._lease = Lease(generation=self._generation, master=master.peer, nonce="", sealed_order=order)

    @contextmanager
    def renewed(self) -> Iterator[None]:
        """Renew the lease until the block ends, also while it is blocked in a request."""
        ended = threading.Event()

        def renew() -> None:
            while not ended.wait(RENEWAL):
                with suppress(KairosError):  # `hold` finds out whether that has mattered
                    self._write()

        self._write()
        threading.Thread(target=renew, daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def final_backup(self) -> Source:
        """Take the last backup of the master."""
        return self._session.final_backup(self._master, has_lease=self._lease is not None)

    def hold(self, *_: object) -> None:
        """Return once the master has promised not to end the pause. Only then may its final backup be restored."""
        if self._lease is not None:
            self._lease = replace(self._lease, wants_hold=True)
            self._write()
            self._wait_for_hold()
        self._is_held = True

    def _wait_for_hold(self) -> None:
        name = self._master.name

        def is_held(cluster: Cluster) -> bool:
            if cluster.generation != self._generation:
                raise ControlError("another command has changed the cluster meanwhile. See: kairos status")
            return any(
                each.peer == self._master.peer and each.progress.held_pause == self._generation
                for each in cluster.machines
            )

        with self._session.waiting(f"{name} to confirm the pause"):
            failure = f"{name} has not confirmed that its API server stays stopped. See: kairos status"
            self._session.wait_until(is_held, failure, SILENCE)

    def has_ended_early(self) -> bool:
        """Return True if the master has started its API again before this command could order the restore."""
        cluster = self._session.cluster
        is_over = cluster.generation == self._generation + 1 and self._master.peer in cluster.master_peers
        return is_over and not self._is_held

    def _write(self) -> None:
        with self._writing:
            if self._lease is not None:
                self._session.set_value(PREFIX, replace(self._lease, nonce=secrets.token_hex(8)).to_json())

    def _sealed_order(self) -> str:
        """Sign the end of the pause now, so that any later order replaces it. No other member may send it early."""
        session = self._session
        if not session.signer.has_operator_key:
            return ""
        order = session.signer.sign_draft(session.check())
        sealed = seal_for(PeerId.parse(self._master.peer), order.raw, CONTEXT, secrets.token_bytes(32))
        return b64encode(sealed).decode()
