"""The public client and its watch, against a scripted API server."""

import asyncio
import json
import re
import ssl
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import pytest

from kairos_core import EngineError, SecretStr
from kairos_core.kubernetes import api_requests
from kairos_sdk.kubernetes import client
from kairos_sdk.kubernetes.client import KubernetesClient, Watch
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.k3s.in_process import api_server
from kairos_testing.k3s.kubeconfig import format_kubeconfig

MANUAL = Path(__file__).parents[2] / "docs/reference/services.md"


def item(name, version="1", **fields):
    return {"metadata": {"name": name, "namespace": "shop", "resourceVersion": version}, **fields}


def page(*items, version="1", position=""):
    return 200, {"metadata": {"resourceVersion": version, "continue": position}, "items": items}


def events(*pairs):
    return 200, *({"type": kind, "object": each} for kind, each in pairs)


@pytest.fixture
def scripted(tmp_path, monkeypatch):
    """Start a server that gives each answer once. It provides its kubeconfig, and the requests, up to one more."""
    monkeypatch.setattr(client, "RETRY_DELAYS", (0, 0))
    authority = new_authority("server")
    issue(authority, "kube-apiserver", "k", ["127.0.0.1"]).save(tmp_path, "server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")

    @asynccontextmanager
    async def start(*answers):
        seen, waiting = SimpleNamespace(requests=[], is_over=asyncio.Event()), list(answers)

        async def serve(reader, writer):
            method, target, _ = (await reader.readuntil(b"\r\n\r\n")).decode().split(" ", 2)
            seen.requests.append((method, urlsplit(target).path, dict(parse_qsl(urlsplit(target).query))))
            if not waiting:
                seen.is_over.set()
                await reader.read()
            elif isinstance(waiting[0], bytes):  # the start of an answer that never ends
                writer.write(waiting.pop(0))
                with suppress(ConnectionError):
                    await reader.read()
            elif answer := waiting.pop(0):
                writer.write("\n".join([f"HTTP/1.0 {answer[0]} x\r\n\r", *map(json.dumps, answer[1:]), ""]).encode())
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
            address = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            seen.kubeconfig = format_kubeconfig(address, authority.certificate, issue(authority, "admin", "admins"))
            yield seen

    return start


async def run_until(event, coroutine):
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(coroutine)
        await event.wait()
        task.cancel()


async def test_a_list_reads_every_page_with_the_same_selectors(scripted):
    async with scripted(page(item("a"), position="next"), page(item("b"))) as server:
        cluster = KubernetesClient(server.kubeconfig, "us")
        found = await cluster.list("networking.k8s.io/v1/NetworkPolicy", "a=b", namespace="shop", fields="c=d")
    assert [(each["metadata"]["name"], each["kind"]) for each in found] == [(name, "NetworkPolicy") for name in "ab"]
    path = "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies"
    query = {"labelSelector": "a=b", "fieldSelector": "c=d", "limit": "100"}
    assert server.requests == [("GET", path, query), ("GET", path, {**query, "continue": "next"})]


async def test_an_object_without_an_owner_is_created_patched_and_removed(tmp_path):
    secret = {"kind": "Secret", "metadata": {"namespace": "default", "name": "a"}}
    with api_server(tmp_path) as kubeconfig:
        cluster = KubernetesClient(kubeconfig, "us")
        first = await cluster.create(secret)
        with pytest.raises(EngineError, match="already exists"):
            await cluster.create(secret)
        assert (await cluster.patch("Secret", "default", "a", {"type": "Opaque"}))["type"] == "Opaque"
        await cluster.remove(*await cluster.list("Secret"))
        await cluster.create(secret)
        with pytest.raises(EngineError, match="409"):
            await cluster.remove(first)
        with pytest.raises(EngineError, match="the cluster has no apps/v1/Nothing"):
            await cluster.list("apps/v1/Nothing")


async def test_a_watch_resumes_and_lists_again_after_410_gone_or_a_restart(scripted):
    script = (
        page(item("a", size=1), item("ignored"), version="5"),
        events(("ADDED", item("b", "6", size=2)), ("MODIFIED", item("b", "7", size=2)), ("BOOKMARK", item("", "9"))),
        events(("DELETED", item("a", "10", size=1)), ("ERROR", {"code": 410})),
        page(item("c", size=3), version="20"),
        None,  # the server restarts
        (503, {"message": "starting"}),
        page(version="3"),
        (410, {"message": "too old"}),
        page(item("d", size=4), version="4"),
    )
    watch, states, errors = Watch("Pod", lambda pod: pod.get("size")), [], []

    def connect():
        errors.append(watch.error)
        return KubernetesClient(server.kubeconfig, "us")

    async with scripted(*script) as server:
        await run_until(server.is_over, watch.run(connect, lambda: states.append(dict(watch.objects))))
    a, b, c, d = ({f"shop/{name}": size} for size, name in enumerate("abcd", 1))
    assert states == [a, a | b, b, c, {}, d]
    versions = [query["resourceVersion"] for _, _, query in server.requests if "watch" in query]
    assert versions == ["5", "9", "20", "3", "4"]
    assert ("starting" in errors[3], "410" in errors[4], watch.error) == (True, True, "")


async def test_the_example_in_the_manual_writes_the_names_of_the_ingresses(scripted, monkeypatch):
    example, written, is_written = {}, [], asyncio.Event()
    blocks = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    [code] = [each for each in blocks if "class IngressNames(" in each]
    exec(code, example)

    async def apply(_, wanted):
        written.append(wanted["data"])
        await server.is_over.wait()
        is_written.set()

    monkeypatch.setattr(KubernetesClient, "apply", apply)
    async with scripted(page(item("wiki"), item("blog"))) as server:
        host = SimpleNamespace(kubeconfig=SecretStr(server.kubeconfig))
        await run_until(is_written, example["IngressNames"]().run(host))
    assert written == [{"names": "blog wiki"}]
    assert server.requests[0][1] == "/apis/networking.k8s.io/v1/ingresses"


async def test_a_watch_of_the_fake_api_server_sees_a_finalizer_delay_a_deletion(tmp_path):
    claim = {"kind": "PersistentVolumeClaim", "metadata": {"namespace": "default", "name": "a", "finalizers": ["a/b"]}}
    watch = Watch("PersistentVolumeClaim", lambda each: "deletionTimestamp" in each["metadata"])
    states = asyncio.Queue()
    with api_server(tmp_path) as kubeconfig:
        cluster = KubernetesClient(kubeconfig, "us")
        task = asyncio.create_task(watch.run(lambda: cluster, lambda: states.put_nowait(dict(watch.objects))))
        assert await states.get() == {}
        created = await cluster.create(claim)
        assert await states.get() == {"default/a": False}
        await cluster.remove(created)
        assert await states.get() == {"default/a": True}
        await cluster.patch("PersistentVolumeClaim", "default", "a", {"metadata": {"finalizers": None}})
        assert await states.get() == {}
        task.cancel()


def limits(server):
    return [int(query["limit"]) for _, _, query in server.requests if "limit" in query]


async def test_a_page_that_is_too_large_is_halved_and_grows_again(scripted, monkeypatch):
    monkeypatch.setattr(api_requests, "MAX_ANSWER", 1000)
    large = page(item("a", notes="x" * 1000))
    small = [page(item(f"pod-{number}"), position="next") for number in range(client.GROW_AFTER)]
    async with scripted(large, large, *small, page()) as server:
        assert len(await KubernetesClient(server.kubeconfig, "us").list("Pod")) == len(small)
    assert limits(server) == [100, 50, 25, 25, 25, 25, 50]


async def test_an_answer_that_is_too_large_is_an_error_that_says_so(scripted):
    async with scripted((200, item("a", notes="x" * api_requests.MAX_OBJECT))) as server:
        with pytest.raises(EngineError, match="/shop/pods/a: the answer is larger than 20 MiB"):
            await KubernetesClient(server.kubeconfig, "us").get("Pod", "shop", "a")


async def test_a_slow_page_is_halved_but_a_silent_server_is_asked_only_once(scripted, monkeypatch):
    monkeypatch.setattr(api_requests, "HEALTH_TIMEOUT", 2.0)
    async with scripted(b'HTTP/1.0 200 x\r\n\r\n{"items": [', page(item("a")), b"") as server:
        cluster = KubernetesClient(server.kubeconfig, "us")
        assert len(await cluster.list("Pod")) == 1
        with pytest.raises(EngineError, match="no answer"):
            await cluster.list("Pod")
    assert limits(server) == [100, 50, 100]


async def test_a_watch_asks_a_silent_server_for_a_smaller_page_next_time(scripted, monkeypatch):
    monkeypatch.setattr(api_requests, "HEALTH_TIMEOUT", 2.0)
    async with scripted(b"", page(item("a"))) as server:
        await run_until(server.is_over, Watch("Pod", bool).run(lambda: KubernetesClient(server.kubeconfig, "us"), list))
    assert limits(server) == [100, 50]


async def test_the_end_of_a_watch_without_events_causes_no_list(scripted):
    async with scripted(page(version="5"), events(), events()) as server:
        await run_until(server.is_over, Watch("Pod", bool).run(lambda: KubernetesClient(server.kubeconfig, "us"), list))
    assert [query.get("resourceVersion") for _, _, query in server.requests] == [None, "5", "5", "5"]


async def test_a_watch_reads_an_event_that_is_larger_than_a_page_may_be(scripted):
    watch = Watch("Pod", lambda pod: len(pod["notes"]))
    size = api_requests.MAX_ANSWER + 1
    async with scripted(page(), events(("ADDED", item("a", notes="x" * size)))) as server:
        await run_until(server.is_over, watch.run(lambda: KubernetesClient(server.kubeconfig, "us"), list))
    assert (watch.objects, limits(server)) == ({"shop/a": size}, [100])


async def test_an_error_in_one_object_does_not_stop_a_watch(scripted):
    watch = Watch("Pod", lambda pod: 6 // pod["size"])
    async with scripted(page(item("a", size=2), item("b"), item("c", size=0))) as server:
        await run_until(server.is_over, watch.run(lambda: KubernetesClient(server.kubeconfig, "us"), list))
    assert (watch.objects, watch.error) == ({"shop/a": 3}, "")
