"""Publishes a ledger entry for a job that must go on if the ledger refuses it."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from kairos_core import JobHost, KairosError

__all__ = ["publish_entry"]

logger = logging.getLogger(__name__)


def publish_entry(host: JobHost, topic: str, value: Mapping[str, Any] | None) -> None:
    """Like `JobHost.publish`, but raise nothing: the node reports a refused entry, and tries again.

    Call it even if the ledger has this value already, or the node would later write a refused one that is outdated.
    An unchanged value causes no traffic.
    """
    try:
        host.publish(topic, value)
    except KairosError as error:
        logger.debug("cannot publish the ledger entry %s: %s", topic, error)
