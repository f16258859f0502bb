"""Decrypts the admin kubeconfig that the masters share, and points it at an API server that this machine reaches."""

from kairos_app.control.interface import NotGrantedError
from kairos_app.control.operator_keys import compare_keys, examine_unsigned_change
from kairos_app.control.other_clusters import examine_other_clusters
from kairos_app.control.refusals import NEEDS_ORDER
from kairos_app.health.operator_keys import Difference
from kairos_app.health.summary import as_warning
from kairos_app.kubeconfig.api_servers import ranked_servers
from kairos_app.kubeconfig.errors import NOT_SHARED_YET, NOT_TRUSTED
from kairos_app.kubeconfig.rewrite import rewrite_kubeconfig, server_address
from kairos_app.load_balancer.failover import Failover, through_vpn
from kairos_core.agent.agent import Node
from kairos_core.cluster.generations.fencing import DISPUTED, is_disputed
from kairos_core.cluster.generations.unused import Use
from kairos_core.cluster.masters import roles
from kairos_core.cluster.masters.role_authorization import is_served
from kairos_core.cluster.view import MAX_SENTENCE, View
from kairos_core.errors import ControlError, KairosError
from kairos_core.model import API_PORT, PeerId, Role
from kairos_core.runtime.unused_cluster import report_use
from kairos_sdk.text import clean


def admin_kubeconfig(node: Node, failover: Failover | None) -> str:
    """Return the kubeconfig. With `failover`, it names the local load balancer if that runs. Raises ControlError.

    For a bridge, the masters' addresses in the VPN then replace an elastic IP, because a laptop moves.
    """
    actions = node.reconciler.actions
    view = node.reconciler.look()
    decision = actions.decision
    if elsewhere := examine_other_clusters(node):
        raise ControlError(as_warning(elsewhere))
    if decision is None and (reason := node.reconciler.search_reason or node.listed.describe()):
        raise ControlError(f"this machine has not reached the cluster: {reason}. See: kairos doctor")
    if decision is None and node.kind == "operator" and view.alive <= {view.me}:
        raise ControlError("this bridge has not reached any node yet. See: kairos doctor")
    if decision is None and (votes := _fewer_votes(node, view)):
        raise ControlError(
            f"a master is ready, but its election has too few votes for this bridge: {votes} of "
            f"{node.reconciler.spec.rules.quorum}. Give the bridge the machines' file, with their p2p.minimum_nodes"
        )
    if decision is None:
        reason = _reason_of_nodes(view) if node.kind == "operator" else actions.message or actions.phase
        raise ControlError(f"there is no cluster yet: {reason}. See: kairos status")
    if not actions.local.durable.served and is_disputed(view, decision):
        raise ControlError(DISPUTED)
    masters = roles.masters(view, decision)
    order = sorted(masters, key=lambda peer: (peer not in view.alive, peer != decision.init, peer))
    text = node.reconciler.vault.open(decision.cluster_id, "kubeconfig", order)
    if text is None and node.kind == "operator":
        _require_right_to_kubeconfig(node, view, masters)
    if text is None:
        raise ControlError(_why_no_kubeconfig(node, view, order))
    report_use(node.driver, decision.cluster_id, Use.USED)
    published = [server.endpoint for server in ranked_servers(view, decision)]
    if failover and node.kind == "operator":
        view = through_vpn(node, view)
    servers = ranked_servers(view, decision)
    local = failover.local_address(view, decision) if failover else None
    endpoint, port = (servers[0].endpoint, servers[0].port) if servers else (None, API_PORT)
    try:
        url = f"https://{local}" if local else server_address(endpoint, None, None, port)
        name = node.reconciler.spec.rules.network_id
        return rewrite_kubeconfig(text, url, name, masters=published)
    except KairosError as error:
        raise ControlError(str(error)) from error


def ask_for_kubeconfig(node: Node) -> None:
    """Ask the masters for the kubeconfig, if this is a node that gets it only on request. Raises ControlError."""
    if node.reconciler.actions.role not in (Role.WORKER, Role.NONE) or node.kind == "operator":
        return
    if node.reconciler.look().mandate is not None:
        return
    try:
        node.reconciler.reconciler.ask_for_kubeconfig()
    except ValueError as error:
        raise ControlError(f"cannot ask the masters for the kubeconfig: {error}") from error
    node.driver.flush()


def _require_right_to_kubeconfig(node: Node, view: View, masters: set[PeerId]) -> None:
    """Raise ControlError if the masters will not share the kubeconfig with this bridge, however long it waits."""
    comparison = compare_keys(node)
    difference = comparison.shared_by(masters)
    if difference is Difference.OTHER_KEY:
        raise ControlError(f"{NOT_TRUSTED}: {comparison.describe_machines()}")
    if difference is None and view.mandate is not None and view.me not in view.mandate.operators:
        raise NotGrantedError(f"the kubeconfig of a bridge {NEEDS_ORDER} kairos get-kubeconfig")


def _why_no_kubeconfig(node: Node, view: View, masters: list[PeerId]) -> str:
    role = node.reconciler.actions.role
    own = view.nodes.get(view.me)
    if role in (Role.WORKER, Role.NONE) and not (own and own.wants_kubeconfig):
        state = "is a worker" if role is Role.WORKER else "has no role"
        advice = "Run the command on a master, or on a machine that runs: kairos bridge"
        if view.mandate is None:
            return f"this node {state}, and has the kubeconfig only for `kairos get-kubeconfig`. {advice}"
        return f"this node {state}, and with an operator key only masters and bridges get the kubeconfig. {advice}"
    if unsigned := examine_unsigned_change(node):
        return as_warning(unsigned)
    ready = [report for report in view.reports.values() if report.engine == "ready"]
    if not ready:
        return "no master is ready yet, so there is no kubeconfig. Watch: kairos status"
    if view.alive.isdisjoint(masters):
        return "no master is online to share the kubeconfig with this node. See: kairos status"
    return NOT_SHARED_YET


def _fewer_votes(node: Node, view: View) -> int:
    """Return the number of voters if a master serves, although they are too few for this bridge. Otherwise 0."""
    voters = len(view.members())
    is_too_few = node.kind == "operator" and voters < node.reconciler.spec.rules.quorum
    return voters if is_too_few and view.claims and is_served(view, None) else 0


def _reason_of_nodes(view: View) -> str:
    """Return what the nodes wait for. A bridge takes no part in the election, so its own message does not tell."""
    reports = (view.reports[peer] for peer in sorted(view.candidates()) if peer in view.reports)
    message = next((each.message for each in reports if each.message), "")
    return clean(message, MAX_SENTENCE) or "the nodes have not elected a master"
