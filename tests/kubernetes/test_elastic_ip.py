"""The check that nodes can join through the elastic IP."""

from __future__ import annotations

import pytest

from kairos_sdk.engine import health as elastic
from kairos_sdk.engine.health import GRACE, TRUSTED, ElasticIp

KUBECONFIG = "clusters: [{cluster: {server: 'https://127.0.0.1:7443'}}]"


async def test_an_unreachable_elastic_ip_is_reported_after_the_grace_period(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, answer, asked = 0.0, "the API server is unreachable (no route)", []

    async def health(kubeconfig: str) -> str:
        asked.append(kubeconfig)
        return answer

    monkeypatch.setattr(elastic, "server_trouble", health)
    address = ElasticIp(lambda: now)
    trouble = "no node can join through the elastic IP 10.0.0.9: the API server is unreachable (no route)"
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == trouble
    assert "https://10.0.0.9:7443" in asked[0]
    answer = ""
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == ""
    answer = "the API server is unreachable (no route)"
    now += TRUSTED / 2
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == ""
    assert len(asked) == 2, "a recent success is cached"
    now = GRACE - 1
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == ""
    now = GRACE
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == trouble
