"""Provides the data that the administrator's commands need before they sign an order."""

from __future__ import annotations

import secrets
from base64 import b64encode
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations import continuation
from kairos_core.cluster.generations.fencing import UNDECIDED, is_disputed, is_undecided
from kairos_core.cluster.generations.histories import SignedGeneration
from kairos_core.cluster.generations.lost_cluster import check_is_lost
from kairos_core.cluster.generations.ordered_state import confirming_order, draft_generation, replacing_order
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.errors import ControlError
from kairos_core.ledger.buckets import DECISIONS, VALUES
from kairos_core.ledger.entry import pack
from kairos_core.model import PeerId
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver


class OrderPreview:
    """Answers the CLI's queries before it signs an order. The answers are JSON types for the HTTP API."""

    def __init__(self, driver: GossipDriver, reconciler: ReconcilerDriver) -> None:
        self._driver = driver
        self._reconciler = reconciler
        self._network_id = reconciler.spec.rules.network_id

    def subject(self, peer: PeerId) -> dict[str, Any]:
        """Describe the node that a signed order is about: its names, its cluster, and its removal status."""
        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        node = view.known.get(peer)
        masters = roles.masters(view, decision) if decision else set()
        statuses = (row for (_, leaver, author), row in view.farewells.items() if leaver == peer and author in masters)
        status = max(statuses, key=lambda each: (len(each.secrets or ()), each.is_done), default=None)
        claim = self._latest_claim(peer)
        return {
            "peer": str(peer),
            "name": node.name if node else "",
            "node": node.node if node else "",
            "is_me": peer == view.me,
            "is_master": peer in masters,
            "alive": peer in view.alive,
            "cluster": self._confirmation(view, claim) if claim else None,
            "expulsion": dict(status.content) if status else None,
            "values": sorted(entry.key for entry in self._driver.entries(VALUES) if entry.author == peer),
            "time": int(self._driver.clock.now()),
        }

    def undisputed(self) -> dict[str, Any] | None:
        """Describe the cluster if all nodes agree on it and no signed order has confirmed a cluster yet."""
        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        if decision is None or view.chosen or view.signed_rivals or set(view.claims.values()) != {decision}:
            return None
        return self._described(view, SignedGeneration(decision=decision))

    async def continue_cluster(self, change: continuation.Change, *, after: int, dry_run: bool) -> dict[str, Any]:
        """Return a description of the cluster as it will be after a change, such as a restore.

        `after` must be the cluster's current generation number.

        Without an operator key the change begins now, unless `dry_run` is set. Raises ControlError, StoreError.
        """
        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        if decision is None or is_disputed(view, decision) or self._reconciler.actions.fenced_by is not None:
            raise ControlError("this network has not agreed on one cluster yet. See: kairos doctor")
        if is_undecided(view, decision):  # the command might change the wrong one
            raise ControlError(UNDECIDED)
        if not after == decision.generation == view.generation:
            raise ControlError(
                "another command has changed the cluster in the meantime. Check the cluster first: kairos status"
            )
        following = continuation.draft(view, decision, change, int(self._driver.clock.now() * 1000))
        if view.mandate is None and not dry_run:
            try:
                self._reconciler.reconciler.continue_as(following)
            except ValueError as error:
                raise ControlError(
                    f"the new cluster generation {following.generation} cannot begin: {error}"
                ) from error
            self._driver.flush()
            await self._driver.saved()
        return self._described(view, SignedGeneration(decision=following))

    def next_generation(self, *, force: bool) -> dict[str, Any]:
        """Describe the new cluster that would replace a lost cluster. Raises ControlError."""
        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        if not force:
            check_is_lost(view, decision)
        ha_masters = self._reconciler.spec.rules.ha_masters
        if ha_masters is None and decision is not None:  # a bridge may have only the token, without the HA settings
            ha_masters = decision.masters
        draft = draft_generation(view, f"{self._network_id}-{secrets.token_hex(6)}", ha_masters)
        if draft is None:
            raise ControlError(
                "no online node is allowed to be the first master. Choose one: kairos role set NODE master"
            )
        return self._described(view, replacing_order(view, decision, draft))

    def _confirmation(self, view: View, claim: Decision) -> dict[str, Any]:
        its_view = self._reconciler.reconciler.look_from(claim)
        return self._described(view, confirming_order(view, self._reconciler.actions.decision, claim, its_view))

    def _latest_claim(self, peer: PeerId) -> Decision | None:
        """Return the last cluster that the given node joined, even if it joined before the operator key was set."""
        claims = []
        for entry in self._driver.entries(DECISIONS):
            if (entry.author, entry.key.partition("/")[0]) == (peer, self._network_id):
                with suppress(ValueError, KeyError, TypeError):
                    claims.append(Decision.decode(entry.content))
        latest = max(claims, key=lambda claim: claim.generation, default=None)
        ours = self._reconciler.actions.decision
        # A node's saved decision may lack `continues`. Confirming it would make the restored data look outdated.
        return ours if ours is not None and latest == replace(ours, continues=None) else latest

    def _described(self, view: View, order: SignedGeneration) -> dict[str, Any]:
        decision = order.decision
        masters = (decision.init, *decision.ha)
        return {
            "cluster_id": decision.cluster_id,
            "generation": decision.generation,
            "masters": [f"{view.known[p].name} ({p.short})" if p in view.known else p.short for p in masters],
            "subject": f"{self._network_id}/{decision.generation}",
            "body": b64encode(pack(order.encode())).decode(),
        }
