"""The commands' client for Kubernetes repeats reads during a short outage of the API server."""

import pytest

from kairos_core import ApiServerUnavailableError
from kairos_core.kubernetes import objects
from kairos_sdk.kubernetes import retrying
from tests.kubernetes.without_tls import api_server

NAMESPACE = {"kind": "Namespace", "metadata": {"name": "shop"}}


@pytest.fixture
def client(tmp_path, monkeypatch):
    monkeypatch.setattr(retrying, "PAUSE", 0)
    with api_server(tmp_path) as kubeconfig:
        yield retrying.RetryingClient(kubeconfig, "test")


@pytest.fixture
def failures(monkeypatch):
    """The errors with which the next requests fail."""
    errors = []
    request_server = objects.request_server

    async def request(*arguments):
        if errors:
            raise errors.pop()
        return await request_server(*arguments)

    monkeypatch.setattr(objects, "request_server", request)
    return errors


async def test_a_read_is_repeated(client, failures):
    await client.create(NAMESPACE)
    failures += [TimeoutError(), ConnectionRefusedError()]
    assert await client.get("Namespace", "", "shop")
    failures.append(TimeoutError())
    assert "shop" in [each["metadata"]["name"] for each in await client.list("Namespace")]


async def test_a_write_is_not_repeated(client, failures):
    failures.append(TimeoutError())
    with pytest.raises(ApiServerUnavailableError):
        await client.create(NAMESPACE)


async def test_a_read_fails_when_the_time_is_over(client, failures, monkeypatch):
    monkeypatch.setattr(retrying, "RETRY_TIME", 0)
    failures.append(TimeoutError())
    with pytest.raises(ApiServerUnavailableError):
        await client.get("Namespace", "", "shop")
