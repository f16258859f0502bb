"""Handles an administrator's requests to elect a new cluster, or to join another cluster of the network."""

from __future__ import annotations

from kairos_app.control.refusals import NEEDS_ORDER
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations.fencing import CONFIRM, abandoned_for, rivals, stronger
from kairos_core.cluster.generations.lost_cluster import check_is_lost
from kairos_core.cluster.machine_names import safe_name
from kairos_core.cluster.masters import forgotten_masters, roles
from kairos_core.cluster.masters.roles import ready_masters
from kairos_core.cluster.view import Phase, View
from kairos_core.errors import ControlError, StoreError
from kairos_core.model import Role
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver


async def request_generation(driver: GossipDriver, reconciler: ReconcilerDriver, *, force: bool) -> int:
    """Ask all nodes to elect a new cluster, and return its generation number. Raises ControlError, StoreError."""
    view = reconciler.look()
    decision = reconciler.actions.decision
    if view.mandate is not None:
        raise ControlError(f"starting a new cluster generation {NEEDS_ORDER} kairos cluster new-generation")
    if not force:
        check_is_lost(view, decision)
    elif decision is not None and ready_masters(view, decision) and driver.me not in roles.masters(view, decision):
        raise ControlError(
            f"the cluster {decision.cluster_id} is running, and only its masters may replace it with a new cluster. "
            "Run the command on a master"
        )
    generation = view.generation + 1
    try:
        driver.tick()
        reconciler.reconciler.ask_for_generation(generation)
        driver.flush()
        await driver.saved()
    except (ValueError, OverflowError) as error:
        raise ControlError(f"the new cluster generation {generation} cannot be requested: {error}") from error
    except StoreError as error:
        raise StoreError(
            f"the new cluster generation {generation} was requested, but is not saved on this machine yet: {error}"
        ) from error
    driver.wake()
    return generation


async def request_adoption(reconciler: ReconcilerDriver, cluster_id: str) -> None:
    """Make this node join `cluster_id`, and choose that cluster if there are several. Raises ControlError."""
    view = reconciler.look()
    ours = reconciler.actions.decision
    clusters = (*view.claims.values(), ours, *view.signed_rivals, view.chosen)
    known = {each.cluster_id: each for each in clusters if each}
    if cluster_id not in known:
        names = ", ".join(sorted(known)) or "none"
        raise ControlError(f"no cluster of this network is called {cluster_id!r}; known: {names}. See: kairos doctor")
    if reconciler.spec.kind != "node":
        raise ControlError("`kairos bridge` cannot join a cluster. Run the command on the node that should join")
    chosen = known[cluster_id]
    is_choice = view.mandate is None and rivals(view, chosen)
    if is_choice and reconciler.actions.role is Role.NONE:
        raise ControlError("this node has no role, so it cannot choose a cluster. See: kairos doctor")
    if cluster_id == (ours.cluster_id if ours else "") and reconciler.actions.phase != Phase.WAITING and not is_choice:
        raise ControlError(f"this node is already in cluster {cluster_id}. See: kairos status")
    if chosen == ours and not is_choice and view.me in forgotten_masters.unverified(view, chosen):
        raise ControlError(f"this machine is a master, but {forgotten_masters.advice(view.me)}")
    _check_may_keep(view, chosen)
    await reconciler.adopt(chosen)


def _check_may_keep(view: View, chosen: Decision) -> None:
    """Raise ControlError if another cluster takes precedence, and this node cannot change that."""
    # The other cluster's nodes see no dispute if only their cluster is signed, and advise this command.
    is_only_signed = view.chosen is None and view.signed_rivals == (chosen,)
    if view.signed_rivals and not (is_only_signed and chosen.generation >= view.generation):
        raise ControlError(f"this network has more than one cluster. First choose the one to keep: {CONFIRM}")
    rival = stronger(view, chosen, has_begun=False)
    if rival is None:
        return
    if view.mandate is not None:
        raise ControlError(
            f"the administrator has chosen the cluster {rival.cluster_id} for this network. To choose another "
            f"cluster, run: {CONFIRM}"
        )
    if abandoned_for(view, chosen):
        raise ControlError(f"all masters of the cluster {chosen.cluster_id} have left it. See: kairos doctor")
    node = view.nodes.get(rival.init)
    if node and node.peer in view.alive - {view.me} and node.serves == rival.cluster_id:
        raise ControlError(
            f"cluster {chosen.cluster_id} is blocked, because the cluster {rival.cluster_id} takes precedence in this "
            f"network. To keep {chosen.cluster_id} anyway, run this command first on the other cluster's first master, "
            f"{safe_name(node.name, node.peer)}"
        )
