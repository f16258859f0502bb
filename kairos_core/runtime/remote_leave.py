"""Makes a removed machine leave the network. `cluster.leave_requests` describes the request."""

from __future__ import annotations

import logging

from kairos_core.cluster import leave_requests
from kairos_core.deprecation import keep_old_names
from kairos_core.errors import KairosError
from kairos_core.model import Role
from kairos_core.runtime.admin_requests import request_leave
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)


LEAVE_REQUEST = leave_requests.LEAVE_REQUEST  # released name


async def obey_leave_requests(driver: GossipDriver, reconciler: ReconcilerDriver) -> None:
    """Make this machine leave the network when an administrator removes it. A refused request is tried again."""
    logged = ""
    async for _ in driver.changes():
        if reconciler.view.wish_of(driver.me) is not Role.NONE:
            continue
        view = reconciler.look()
        machine = leave_requests.requested(view, reconciler.actions.decision).get(driver.me)
        if machine is None or reconciler.actions.local.durable.leaving:
            continue
        try:
            # Masters never delete a node whose name another machine uses, so this machine must not wait for that.
            is_shared = machine.node != leave_requests.deletable_name(view, machine)
            await request_leave(reconciler, at_once=is_shared or driver.me in view.replacements)
        except KairosError as error:
            if logged != str(error):
                logged = str(error)
                logger.error("an administrator has removed this machine, but it cannot leave yet: %s", error)
        else:
            logger.warning("an administrator has removed this machine, so it leaves. To rejoin later: kairos join")
            return


keep_old_names(__name__)
