"""Adds up what a pod requests of its node. No I/O.

Source: kubernetes.io, concepts/configuration/manage-resources-containers, and "Resource sharing within containers" in
concepts/workloads/pods/sidecar-containers.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from fractions import Fraction

from kairos_sdk.kubernetes.client import Object

_QUANTITY = re.compile(r"\+?([0-9]{1,30}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})(?:[eE]([-+]?[0-9]{1,2})|([a-zA-Z]{0,2}))")
_FACTORS = {
    **{suffix: Fraction(1000) ** power for power, suffix in enumerate(("n", "u", "m", "", *"kMGTPE"), -3)},
    **{f"{letter}i": Fraction(1024) ** power for power, letter in enumerate("KMGTPE", 1)},
}


def thousandths_of(quantity: object) -> int:
    """Return a quantity such as "250m" or "1Gi" in thousandths, rounded up. Raises ValueError."""
    match = _QUANTITY.fullmatch(str(quantity))
    if match is None or (match[3] or "") not in _FACTORS:
        raise ValueError(f"{str(quantity)[:40]!a} is not a quantity")
    factor = Fraction(10) ** int(match[2]) if match[2] else _FACTORS[match[3]]
    return math.ceil(Fraction(match[1]) * factor * 1000)


def amounts_of(quantities: Object | None) -> Counter[str]:
    """Return the thousandths of each resource. Raises ValueError."""
    return Counter({name: thousandths_of(value) for name, value in (quantities or {}).items()})


def requests_of(spec: Object) -> Counter[str]:
    """Return the thousandths of each resource that the scheduler reserves for a pod. Raises ValueError."""
    running: Counter[str] = Counter()
    starting: Counter[str] = Counter()
    for container in spec.get("initContainers") or ():
        if is_sidecar(container):
            running.update(_requests(container))
            continue
        for name, amount in _requests(container).items():  # it runs beside the sidecars that have started before it
            starting[name] = max(starting[name], running[name] + amount)
    for container in spec.get("containers") or ():
        running.update(_requests(container))
    of_pod = spec.get("resources") or {}
    total = {**amounts_of(of_pod.get("limits")), **(running | starting), **amounts_of(of_pod.get("requests"))}
    return Counter(total) + amounts_of(spec.get("overhead")) + Counter(pods=1000)


def is_sidecar(init_container: Object) -> bool:
    """Return True if an init container keeps running beside the others."""
    return init_container.get("restartPolicy") == "Always"


def _requests(container: Object) -> Counter[str]:
    """A limit without a request is the request too. The API server fills that in for pods, but not for templates."""
    resources = container.get("resources") or {}
    return amounts_of({**(resources.get("limits") or {}), **(resources.get("requests") or {})})
