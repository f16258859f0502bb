"""The ConfigMaps that keep a PersistentVolume while a restore replaces it. No I/O."""

from __future__ import annotations

import json
from contextlib import suppress

from kairos_volumes.claims import RESTORE, Object, annotations_of

NAMESPACE = "kube-system"

SAVED = "kairos.io/saved-volume"
"""The label of the ConfigMaps."""


def saved_volume(config_map: Object | None) -> Object | None:
    """Return the PersistentVolume in a restore's ConfigMap."""
    with suppress(ValueError, LookupError, TypeError):
        return dict(json.loads((config_map or {})["data"]["volume"]))
    return None


def is_current(saved: Object, present: Object | None) -> bool:
    """Return True unless a saved PersistentVolume already has a successor, which records a new outcome.

    A volume of that name without one is no successor. A GitOps tool may have created it from an old manifest.
    """
    return present is None or annotations_of(present).get(RESTORE) in (None, annotations_of(saved).get(RESTORE))
