"""Makes CoreDNS' Service prefer the pods at a client's own site. `site_dns.py` has the decisions."""

from __future__ import annotations

import logging
from collections.abc import Callable

from kairos_core import EngineError, Finding
from kairos_failover import site_dns
from kairos_failover.connection import NAMESPACE
from kairos_failover.site_dns import FIELD, SERVICE
from kairos_sdk.kubernetes.cache import Query
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.ownership import Attempts, disown
from kairos_sdk.text import clean

DELAY = 1.0
"""Seconds before the Service is changed. An upgrade of Kubernetes finishes its own changes meanwhile."""

logger = logging.getLogger(__name__)


def _version_of(service: Object) -> str | None:
    metadata = service["metadata"]
    return str(metadata["resourceVersion"]) if metadata["name"] == SERVICE else None


SERVICE_VERSION = Query("Service", _version_of)
"""It has no selector, so that it shares the watch of the other plugins."""


class DnsService:
    """`again_in` asks for another step after some seconds. `finding` says why the Service lacks the preference."""

    def __init__(self, again_in: Callable[[float], None]) -> None:
        self.finding: Finding | None = None
        self._again_in = again_in
        self._attempts = Attempts(DELAY)
        self._refusal = ""

    async def step(self, api: KubernetesClient, now: float, *, is_wanted: bool) -> bool:
        """Return True if the preference is wanted, and is set or about to be. Raises EngineError."""
        service = await api.get("Service", NAMESPACE, SERVICE)
        self.finding = None
        if service is None:
            return False
        if await disown(api, service):
            return is_wanted
        patch = site_dns.service_patch(service, is_wanted=is_wanted)
        if patch is None:
            self._attempts.reached(now)
        elif (wait := self._attempts.wait(now)) is not None:
            self._again_in(wait)
            if wait == 0:
                await self._change(api, service, patch)
            return is_wanted
        if not is_wanted or site_dns.has_other_routing(service):
            return False
        if not site_dns.prefers_own_site(service):
            self.finding = site_dns.missing_field(self._refusal or "something has removed it")
        return self.finding is None

    async def _change(self, api: KubernetesClient, service: Object, patch: Object) -> None:
        self._attempts.made()
        self._refusal = ""
        try:
            await api.amend(service, patch)
        except EngineError as error:  # such as an admission policy, which must not stop the spreading of the pods
            self._refusal = clean(str(error), 300)
        else:
            logger.info("changed the %s of the Service %s/%s", FIELD, NAMESPACE, SERVICE)
