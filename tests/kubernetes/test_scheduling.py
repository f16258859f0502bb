"""A restore prefers a node on which the claim's pods may run."""

import pytest

from kairos_sdk.kubernetes.scheduling import may_run

NODE = {"metadata": {"name": "pi-1", "labels": {"disk": "ssd", "cores": "4"}}}
GPU = {"key": "gpu", "value": "yes", "effect": "NoSchedule"}


def requiring(*terms):
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}
    return {"affinity": {"nodeAffinity": required}}


def term(*rules, kind="matchExpressions"):
    words = map(str.split, rules)
    return {kind: [{"key": key, "operator": operator, "values": values} for key, operator, *values in words]}


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        ({}, True),
        ({"nodeSelector": {"disk": "ssd"}}, True),
        ({"nodeSelector": {"disk": "ssd", "zone": "a"}}, False),
        (requiring(term("disk In hdd ssd", "zone NotIn a", "disk Exists", "zone DoesNotExist")), True),
        (requiring(term("disk In ssd", "disk DoesNotExist")), False),
        (requiring(term("disk NotIn ssd"), term("cores Gt 3", "cores Lt 5")), True),
        (requiring(term("cores Gt 4"), term("disk Lt 4"), term("zone Lt 4"), term("zone Exists"), {}), False),
        (requiring(term("metadata.name In pi-1", kind="matchFields")), True),
        (requiring(term("metadata.name In pi-2", kind="matchFields")), False),
    ],
)
def test_selectors_and_required_affinity(pod, expected):
    assert may_run(pod, NODE) is expected


@pytest.mark.parametrize(
    ("spec", "toleration", "expected"),
    [
        ({"taints": [GPU]}, GPU, True),
        ({"taints": [GPU]}, {"operator": "Exists"}, True),
        ({"taints": [GPU]}, {"key": "gpu", "value": "no"}, False),
        ({"taints": [GPU]}, {"key": "gpu", "operator": "Exists", "effect": "NoExecute"}, False),
        ({"taints": [GPU | {"effect": "PreferNoSchedule"}]}, {"key": "other"}, True),
        ({"unschedulable": True}, GPU, False),
    ],
)
def test_taints(spec, toleration, expected):
    assert may_run({"tolerations": [toleration]}, NODE | {"spec": spec}) is expected
