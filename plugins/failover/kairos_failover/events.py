"""Records Kubernetes Events, which `kubectl get events` and `kubectl describe` show."""

from __future__ import annotations

import hashlib
import logging
from datetime import UTC, datetime
from typing import NamedTuple

from kairos_core import EngineError
from kairos_failover.connection import OWNER
from kairos_sdk.kubernetes.client import KubernetesClient, Object

logger = logging.getLogger(__name__)


class Event(NamedTuple):
    """Several masters may report the same `occasion`. Kubernetes then keeps only the first report."""

    reason: str
    message: str
    occasion: str = ""
    type: str = "Normal"


async def record(api: KubernetesClient, subject: Object, event: Event) -> None:
    """Record an Event about a pod or a Node. A failure is only logged."""
    metadata = subject["metadata"]
    about = {key: metadata[key] for key in ("namespace", "name", "uid") if key in metadata}
    digest = hashlib.sha256(f"{metadata['uid']} {event.reason} {event.occasion}".encode()).hexdigest()
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    fields = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"namespace": metadata.get("namespace", "default"), "name": f"{OWNER}.{digest[:20]}"},
        "involvedObject": {"apiVersion": "v1", "kind": subject["kind"], **about},
        "reason": event.reason,
        "message": event.message,
        "type": event.type,
        "source": {"component": OWNER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    }
    try:
        await api.create(fields)
    except EngineError as error:
        logger.debug("cannot record the event %s: %s", event.reason, error)
