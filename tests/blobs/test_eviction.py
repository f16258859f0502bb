"""The free disk space that the kubelet needs."""

import pytest

from kairos_sdk.blobs.eviction import kubelet_reserve
from kairos_testing.engines import FakeEngine

K3S = {"evictionHard": {"nodefs.available": "5%", "imagefs.available": "5%"}}


def engine_with(defaults, flags):
    engine = FakeEngine()
    engine.kubelet_settings = lambda: (defaults, flags)
    return engine


@pytest.mark.parametrize(
    ("defaults", "config", "flags", "expected"),
    [
        ({}, "", [], 150_000),
        (K3S, "", [], 50_000),
        (K3S, "evictionSoft: {nodefs.available: 30%}", [], 300_000),
        ({}, "evictionHard: {nodefs.available: 2Ki}", [], 2048),
        ({}, "{evictionHard: {nodefs.available: 2Ki}, mergeDefaultEvictionSettings: true}", [], 150_000),
        (K3S, "", ["--eviction-hard=memory.available<1Gi,nodefs.available<0.4M"], 400_000),
        ({}, "evictionHard: {nodefs.available: 100%}", [], 0),
        ({}, "{{", [], 150_000),
    ],
)
def test_the_reserve_is_the_highest_threshold_and_a_percent(tmp_path, defaults, config, flags, expected):
    (tmp_path / "10-own.conf").write_text(config)
    engine = engine_with(defaults, [f"--config-dir={tmp_path}", *flags])
    assert kubelet_reserve(engine, 1_000_000) == expected + 10_000
