"""Asks the masters to send an encrypted kubeconfig to `kairos bridge`, in a network that has an operator key."""

from __future__ import annotations

import time
from collections.abc import Mapping

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.cli.progress import Progress
from kairos_app.cli.signing import Signer, read_orders
from kairos_app.health.operator_keys import UNCONFIRMED, Difference
from kairos_app.kubeconfig.errors import NOT_TRUSTED
from kairos_core.errors import ControlError
from kairos_core.trust.signed_orders import OPERATOR

GRANT_DURATION = 24 * 3600
"""Seconds for which masters encrypt the kubeconfig for a bridge. A fetched kubeconfig keeps working afterwards."""

SEALING_TIMEOUT = 15.0
"""Seconds to wait for a master to respond to a grant."""

POLL_INTERVAL = 0.1
"""Seconds between two checks for the master's response."""


def fetch_granted(
    client: ApiClient, query: Mapping[str, str] | None = None, progress: Progress | None = None
) -> str | None:
    """Sign an order that lets `kairos bridge` receive the kubeconfig, and then fetch the kubeconfig.

    Return None if such an order would not help. Raises ControlError.
    """
    status = client.status()
    book, disagreement = read_orders(client)
    me = status["me"]
    if me["kind"] != "operator" or not status["cluster_id"]:
        return None
    if disagreement.masters == Difference.OTHER_KEY:  # waiting would not help either
        raise ControlError(f"{NOT_TRUSTED}: {disagreement.message}")
    if book is None or not book.has_operator_key:
        return None
    if disagreement.masters == Difference.NO_KEY or book.get(OPERATOR, me["peer"]):
        return None  # a master without a key shares it with every bridge
    signer = Signer.require(client, "get the kubeconfig through a bridge (root on a master needs no key)")
    signer.send(signer.sign(OPERATOR, me["peer"], {"until": int(time.time()) + GRANT_DURATION}))
    if all(each["code"] != UNCONFIRMED.code for each in status["findings"]):  # or it would sign a former state
        signer.confirm_undisputed()
    progress = progress or Progress(SEALING_TIMEOUT)
    while True:
        try:
            return client.text("kubeconfig", query=query)
        except NotFoundError as error:
            if progress.is_over:
                raise
            progress.report(f"Waiting for the kubeconfig: {error}")
            time.sleep(POLL_INTERVAL)
