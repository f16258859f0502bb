"""When an elastic IP counts as one through which others can join."""

from __future__ import annotations

import pytest

from kairos_core.kubernetes import elastic_ip as elastic
from kairos_core.kubernetes.elastic_ip import GRACE, TRUSTED, ElasticIp
from kairos_core.kubernetes.health import ServerHealth

KUBECONFIG = "clusters: [{cluster: {server: 'https://127.0.0.1:7443'}}]"


async def test_an_address_must_lead_to_an_api_server_and_may_be_away_for_a_moment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, answer, asked = 0.0, "the API server is silent (no route)", []

    async def health(kubeconfig: str) -> ServerHealth:
        asked.append(kubeconfig)
        return ServerHealth(answer)

    monkeypatch.setattr(elastic, "server_health", health)
    address = ElasticIp(lambda: now)
    trouble = "nobody can join through the elastic IP 10.0.0.9: the API server is silent (no route)"
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == trouble
    assert "https://10.0.0.9:7443" in asked[0]
    answer = ""
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == ""
    answer = "the API server is silent (no route)"
    now += TRUSTED / 2
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == ""
    assert len(asked) == 2, "one that has just answered is not asked again"
    now = GRACE - 1
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == ""
    now = GRACE
    assert await address.trouble(KUBECONFIG, "10.0.0.9") == trouble
