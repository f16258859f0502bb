"""A master publishes the Ingresses of a fake API server, and fills their Secrets."""

import asyncio
import time
from base64 import b64decode, b64encode
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError
from kairos_apps.authority import Authority, format_key, new_key, parse, parse_key, public_key_of
from kairos_apps.gateways import GROUP
from kairos_apps.holders import BINDING
from kairos_apps.ingresses import KIND
from kairos_apps.job import AppsJob
from kairos_apps.listing import applications, responsible_master

from kairos_core import ClusterInfo, Identity, Member, PeerId, SecretStr
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost, check_job, running
from kairos_testing.kubernetes.ingress import ingress_object
from tests.kubernetes.without_tls import api_server

OPERATOR = Identity(b"o" * 32)
ROOT = Authority.root(OPERATOR)
OTHER = PeerId(b"\1" * 32)


class Master(FakeJobHost):
    me = Member(PeerId(b"\2" * 32), "node-1", "kairos", "10.1.0.1")
    operator = OPERATOR.peer_id

    def __init__(self, directory, kubeconfig):
        super().__init__(directory)
        self.kubeconfig, self.api = SecretStr(kubeconfig), KubernetesClient(kubeconfig, "test")
        self.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({self.me.peer, OTHER}))
        self.signed, self.apps = {}, AppsJob()

    def signed_values(self, prefix):
        return {key.removeprefix(prefix): value for key, value in self.signed.items() if key.startswith(prefix)}

    async def until(self, condition):
        async with asyncio.timeout(30):
            await self.wait_until(condition)

    async def until_listed(self, *urls):
        await self.until(lambda: sorted(each.url for each in applications(self)) == sorted(urls))

    async def until_reported(self, text):
        await self.until(lambda: any(text in each.message for each in self.apps.examine()))

    async def add(self, name, host, namespace="default", **spec):
        item = ingress_object(name, host, **spec)
        item["metadata"]["namespace"] = namespace
        await self.api.create({**item, "status": {"loadBalancer": {"ingress": [{"ip": "10.1.0.1"}]}}})

    async def until_found(self, read, expected):
        """Wait until a coroutine function, which reads from Kubernetes, returns a value."""
        deadline = time.monotonic() + 30
        while (found := await read()) != expected:
            assert time.monotonic() < deadline, found
            await asyncio.sleep(0.05)

    async def names(self, kind, namespace="default"):
        return sorted(each["metadata"]["name"] for each in await self.api.list(kind, namespace=namespace))

    async def own_tls(self, name):
        own = await self.api.get(KIND, "default", f"{name}-kairos-tls")
        return own and {each["secretName"]: each["hosts"] for each in own["spec"]["tls"]}

    async def holders(self):
        return (await self.api.get("ConfigMap", "kube-system", "kairos-hosts") or {}).get("data")

    async def put_secret(self, name, chain, key):
        data = {"tls.crt": b64encode(chain.encode()).decode(), "tls.key": b64encode(key.encode()).decode()}
        if await self.api.get("Secret", "default", name):
            await self.api.patch("Secret", "default", name, {"data": data})
        else:
            await self.api.create({"kind": "Secret", "metadata": {"namespace": "default", "name": name}, "data": data})

    async def enable(self, root=ROOT, age=timedelta()):
        self.signed["https/kairos"] = value = {"operator": str(self.operator), "root": root.certificate}
        self.wake()
        await self.until(lambda: responsible_master(self)[1].get("key"))
        intermediate = root.issue_intermediate(responsible_master(self)[1]["key"], datetime.now(UTC) - age)
        self.signed["https/kairos"] = {**value, "intermediate": intermediate}
        self.wake()

    async def chain(self, name, unlike=None):
        async with asyncio.timeout(30):
            while True:
                secret = await self.api.get("Secret", "default", name)
                if secret and (chain := b64decode(secret["data"]["tls.crt"]).decode()) != unlike:
                    return chain
                await asyncio.sleep(0.02)


@pytest.fixture(autouse=True)
def no_probes(monkeypatch):
    """The master's address is made up, so nothing may connect to it."""
    monkeypatch.setattr("kairos_apps.prober.node_addresses", lambda *_: [])


@pytest.fixture
async def master(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        host = Master(tmp_path, kubeconfig)
        async with keep_connections(), running(host.apps, host):
            yield host


def verify(chain, host, root=ROOT):
    leaf, *rest = x509.load_pem_x509_certificates(chain.encode())
    PolicyBuilder().store(Store([parse(root.certificate)])).build_server_verifier(x509.DNSName(host)).verify(leaf, rest)


async def test_the_job_conforms():
    await check_job(AppsJob)


def test_the_root_is_reproducible_and_valid_only_below_kairos():
    assert Authority.root(Identity(b"o" * 32)).certificate == ROOT.certificate
    key, now = new_key(), datetime.now(UTC)
    signer = Authority(ROOT.issue_intermediate(public_key_of(key), now), key)
    verify(signer.issue(["shop.kairos"], now)[0], "shop.kairos")
    for host in ("bank.example", "shop.notkairos"):
        with pytest.raises(VerificationError, match="name constraint"):
            verify(signer.issue([host], now)[0], host)


async def test_an_ingress_without_tls_gets_a_certificate_until_it_is_deleted(master):
    await master.add("shop", "shop.kairos")
    await master.add("public", "shop.example")
    await master.until_listed("http://shop.kairos")
    assert (applications(master)[0].service, applications(master)[0].addresses) == ("default/shop:80", ("10.1.0.1",))
    assert not await master.api.list("Secret")
    versions = {
        name: (await master.api.get(KIND, "default", name))["metadata"]["resourceVersion"]
        for name in ("shop", "public")
    }
    await master.enable()
    await master.until_listed("https://shop.kairos")
    verify(await master.chain("shop-kairos-tls"), "shop.kairos")
    assert await master.own_tls("shop") == {"shop-kairos-tls": ["shop.kairos"]}
    for name in ("shop", "public"):
        assert (await master.api.get(KIND, "default", name))["metadata"]["resourceVersion"] == versions[name]
    await master.api.remove(await master.api.get(KIND, "default", "shop"))
    await master.until_listed()
    await master.until_found(lambda: master.names("Secret", ""), ["kairos-ca"])
    assert await master.names(KIND) == ["public"]
    await master.until_found(master.holders, {})


@pytest.mark.parametrize("days_old", [61, -30])
async def test_an_old_certificate_or_one_from_the_future_is_replaced(master, days_old):
    await master.add("shop", "*.shop.kairos")
    await master.enable()
    await master.chain("shop-kairos-tls")
    key = parse_key(b64decode((await master.api.get("Secret", "kube-system", "kairos-ca"))["data"]["ca.key"]).decode())
    signer = Authority(master.signed["https/kairos"]["intermediate"], key)
    old, old_key = signer.issue(["*.shop.kairos"], datetime.now(UTC) - timedelta(days_old))
    await master.put_secret("shop-kairos-tls", old, old_key)
    verify(await master.chain("shop-kairos-tls", unlike=old), "www.shop.kairos")


def set_clock_ahead(monkeypatch, error):
    monkeypatch.setattr("kairos_apps.master.datetime", SimpleNamespace(now=lambda zone: datetime.now(zone) + error))


async def test_a_clock_that_is_ahead_of_the_networks_dates_no_certificate(master, monkeypatch):
    set_clock_ahead(monkeypatch, timedelta(days=365))
    master.clock_offset = -365 * 86400
    await master.add("shop", "shop.kairos")
    await master.enable()
    verify(await master.chain("shop-kairos-tls"), "shop.kairos")


async def test_certificates_from_the_future_are_replaced_when_the_clock_is_corrected(master, monkeypatch):
    monkeypatch.setattr("kairos_apps.master.LOOK", 0.01)
    set_clock_ahead(monkeypatch, timedelta(days=365))
    await master.add("shop", "shop.kairos")
    await master.enable()
    await master.until_listed("https://shop.kairos")
    early = await master.chain("shop-kairos-tls")
    assert parse(early).not_valid_before_utc > datetime.now(UTC)
    set_clock_ahead(monkeypatch, timedelta())
    verify(await master.chain("shop-kairos-tls", unlike=early), "shop.kairos")


async def test_a_new_operator_key_is_reported_and_then_replaces_the_certificates(master):
    await master.add("shop", "shop.kairos")
    await master.enable()
    old, key = await master.chain("shop-kairos-tls"), Identity(b"n" * 32)
    master.operator = key.peer_id
    master.wake()
    await master.until_reported("a former key")
    await master.enable(Authority.root(key))
    verify(await master.chain("shop-kairos-tls", unlike=old), "shop.kairos", Authority.root(key))


async def test_a_lost_key_of_the_ca_is_reported_and_certificates_stay(master):
    await master.add("shop", "shop.kairos")
    await master.enable()
    await master.until_listed("https://shop.kairos")
    await master.api.remove(await master.api.get("Secret", "kube-system", "kairos-ca"))
    await master.add("wiki", "wiki.kairos")
    await master.until_reported("has not signed")
    await master.until_listed("https://shop.kairos", "http://wiki.kairos")
    await master.enable()
    await master.until_listed("https://shop.kairos", "https://wiki.kairos")


@pytest.mark.parametrize(("days", "message"), [(1500, "expires on"), (1900, "not valid on"), (-9, "not valid on")])
async def test_a_ca_that_ends_or_a_wrong_clock_is_reported(master, days, message):
    await master.enable(age=timedelta(days))
    await master.until_reported(message)


async def test_foreign_secrets_and_other_domains_are_left_alone(master):
    foreign = {"kind": "Secret", "metadata": {"namespace": "default", "name": "mine"}, "data": {"tls.crt": "eA=="}}
    await master.api.create(foreign)
    await master.add("a", "a.kairos", tls=[{"hosts": ["a.kairos"], "secretName": "mine"}])
    await master.add("b", "b.kairos", tls=[{"hosts": ["b.kairos", "b.example"], "secretName": "mixed"}])
    plain = ingress_object("c", "c.kairos")
    plain["metadata"]["annotations"] = {"kairos.io/https": "false"}
    await master.api.create(plain)
    await master.add("d", "d.kairos")
    await master.enable()
    await master.until_listed("https://a.kairos", "https://b.kairos", "http://c.kairos", "https://d.kairos")
    assert await master.chain("mine") == "x"
    assert await master.names("Secret") == ["a-kairos-tls", "b-kairos-tls", "d-kairos-tls", "mine"]
    await master.until_reported("c.kairos does not resolve")


@pytest.mark.parametrize("host", ["node-1.kairos", "db.kairos", "x.signed.kairos", "*.kairos", "shop.kairos"])
async def test_a_name_that_is_taken_gets_no_certificate(master, host):
    master.signed |= {"names/db": ["10.1.0.9"], "names/*.signed": ["10.1.0.9"]}
    await master.enable()
    await master.add("shop", "shop.kairos")
    await master.add("late", host, "kube-system")
    await master.until_reported(f"{host} in the Ingress kube-system/late is ignored")
    await master.until_listed("https://shop.kairos")
    assert await master.api.get("Secret", "kube-system", "late-kairos-tls") is None


async def test_a_master_issues_certificates_only_when_the_first_one_is_offline(master):
    await master.enable()
    master.others = [Member(OTHER, "node-2", "kairos", "10.1.0.2", alive=True)]
    master.topics["apps"][OTHER] = {}
    await master.add("shop", "shop.kairos")
    await master.until(lambda: master.topics["apps"][master.me.peer].get("hosts"))
    assert await master.api.get("Secret", "default", "shop-kairos-tls") is None
    master.others = [Member(OTHER, "node-2", "kairos", "10.1.0.2", alive=False)]
    master.wake()
    await master.until_listed("https://shop.kairos")


async def test_the_list_stays_when_kubernetes_stops(master):
    await master.add("shop", "shop.kairos")
    await master.until_listed("http://shop.kairos")
    master.kubeconfig = None
    master.wake()
    await master.until(lambda: "is_stale" in responsible_master(master)[1])
    await master.until_listed("http://shop.kairos")


@pytest.mark.parametrize("tls", [[{"hosts": ["shop.kairos"]}], [{"hosts": ["shop.example"], "secretName": "public"}]])
async def test_a_host_that_no_secret_of_the_tls_section_covers_gets_a_certificate(master, tls):
    await master.add("shop", "shop.kairos", tls=tls)
    await master.enable()
    await master.until_listed("https://shop.kairos")
    assert await master.names("Secret") == ["shop-kairos-tls"]


async def test_the_user_can_create_the_secret_of_an_ingress_at_any_time(master):
    await master.add("shop", "shop.kairos", ingressClassName="traefik", tls=[{"secretName": "chart"}])
    await master.enable()
    await master.until_found(lambda: master.own_tls("shop"), {"shop-kairos-tls": ["shop.kairos"]})
    assert await master.names("Secret") == ["shop-kairos-tls"]
    await master.put_secret("chart", *ROOT.issue(["shop.kairos"], datetime.now(UTC)))
    await master.until_found(lambda: master.names("Secret"), ["chart"])
    own = await master.api.get(KIND, "default", "shop-kairos-tls")
    assert own["spec"]["ingressClassName"] == "traefik"
    assert not own["metadata"]["annotations"]


async def test_the_annotation_for_no_https_deletes_the_secret(master):
    await master.add("shop", "shop.kairos")
    await master.enable()
    await master.chain("shop-kairos-tls")
    await master.api.patch(KIND, "default", "shop", {"metadata": {"annotations": {"kairos.io/https": "false"}}})
    await master.until_found(lambda: master.names("Secret"), [])


async def test_a_certificate_that_the_user_puts_into_a_secret_of_kairos_stays(master):
    secret = "shop-kairos-tls"
    await master.add("shop", "shop.kairos")
    await master.enable()
    await master.until_listed("https://shop.kairos")
    expired, key = ROOT.issue(["shop.kairos"], datetime.now(UTC) - timedelta(100))
    await master.put_secret(secret, expired, key)
    await master.until_reported(f"in the Secret default/{secret}, expired on")
    assert [each.verdict for each in master.apps.examine() if ", expired on" in each.message] == ["wrong"]
    await master.api.remove(await master.api.get(KIND, "default", "shop"))
    await master.until_found(lambda: master.names(KIND), [])
    assert await master.chain(secret) == expired


async def test_the_users_own_certificate_replaces_that_of_kairos(master):
    item = ingress_object("shop", "shop.kairos", tls=[{"secretName": "later"}])
    item["metadata"]["annotations"] = {"cert-manager.io/issuer": "own"}
    await master.api.create(item)
    await master.add("second-path", "shop.kairos")
    await master.enable()
    await master.until_found(lambda: master.names("Secret"), ["second-path-kairos-tls", "shop-kairos-tls"])
    await master.put_secret("later", *ROOT.issue(["shop.kairos"], datetime.now(UTC)))
    await master.until_found(lambda: master.names("Secret"), ["later"])
    for name in ("second-path", "shop"):
        assert await master.own_tls(name) == {"later": ["shop.kairos"]}
    await master.until_listed("https://shop.kairos")

    await master.api.patch(KIND, "default", "shop", {"spec": {"tls": None}})
    await master.until_found(lambda: master.own_tls("shop"), {"shop-kairos-tls": ["shop.kairos"]})


@pytest.mark.parametrize("key", ["", "damaged", format_key(new_key())], ids=["missing", "damaged", "other"])
async def test_a_certificate_without_its_key_is_not_used(master, key):
    await master.put_secret("mine", ROOT.issue(["wiki.kairos"], datetime.now(UTC))[0], key)
    await master.add("wiki", "wiki.kairos", tls=[{"secretName": "mine"}])
    await master.add("shop", "shop.kairos")
    await master.enable()
    await master.until_found(lambda: master.own_tls("wiki"), {"wiki-kairos-tls": ["wiki.kairos"]})
    chain = await master.chain("shop-kairos-tls")
    await master.put_secret("shop-kairos-tls", chain, key)
    verify(await master.chain("shop-kairos-tls", unlike=chain), "shop.kairos")


async def test_the_user_can_delete_a_secret_and_create_it_again(master):
    await master.put_secret("mine", *ROOT.issue(["shop.kairos"], datetime.now(UTC)))
    await master.add("shop", "shop.kairos", tls=[{"secretName": "mine"}])
    await master.enable()
    await master.until_found(lambda: master.own_tls("shop"), {"mine": ["shop.kairos"]})
    await master.api.remove(await master.api.get("Secret", "default", "mine"))
    await master.until_found(lambda: master.own_tls("shop"), {"shop-kairos-tls": ["shop.kairos"]})
    assert await master.names("Secret") == ["shop-kairos-tls"]
    await master.put_secret("mine", *ROOT.issue(["shop.kairos"], datetime.now(UTC)))
    await master.until_found(lambda: master.names("Secret"), ["mine"])


async def test_a_deleted_admission_policy_comes_back(master, monkeypatch):
    async def exists():
        return await master.api.get(*BINDING) is not None

    await master.add("shop", "shop.kairos")
    await master.until_found(exists, True)
    await master.api.remove(await master.api.get(*BINDING))
    monkeypatch.setattr("kairos_apps.writer.APPLY_AGAIN", 0)
    await master.add("wiki", "wiki.kairos")
    await master.until_found(exists, True)


@pytest.mark.parametrize(("managers", "is_removed"), [(["unknown"], True), (["unknown", "helm"], False), ([], False)])
async def test_only_a_tls_section_that_kairos_alone_has_written_is_removed(master, managers, is_removed):
    section = {
        "metadata": {"managedFields": [{"manager": each, "fieldsV1": {"f:spec": {"f:tls": {}}}} for each in managers]},
        "spec": {"tls": [{"hosts": ["shop.kairos"], "secretName": "shop-kairos-tls"}]},
    }

    async def has_tls():
        return "tls" in (await master.api.get(KIND, "default", "shop"))["spec"]

    # The cluster has a certificate, the section, and no second Ingress. A section without a certificate goes at once.
    await master.add("shop", "shop.kairos")
    await master.enable()
    await master.until_found(lambda: master.own_tls("shop"), {"shop-kairos-tls": ["shop.kairos"]})
    chain = await master.chain("shop-kairos-tls")
    await master.api.patch(KIND, "default", "shop", section)
    await master.api.remove(await master.api.get(KIND, "default", "shop-kairos-tls"))

    await master.until_found(lambda: master.own_tls("shop"), {"shop-kairos-tls": ["shop.kairos"]})
    assert await has_tls()  # no controller has seen the new Ingress yet
    await master.api.patch_status(
        KIND, "default", "shop-kairos-tls", {"loadBalancer": {"ingress": [{"ip": "10.1.0.1"}]}}
    )
    await master.add("wiki", "wiki.kairos")
    await master.until_listed("https://shop.kairos", "https://wiki.kairos")
    await master.until_found(has_tls, not is_removed)
    assert await master.chain("shop-kairos-tls") == chain


async def test_an_ingress_of_the_user_with_the_name_that_kairos_needs_is_reported(master):
    await master.add("shop", "shop.kairos")
    await master.add("shop-kairos-tls", "other.example")
    await master.add("wiki", "wiki.kairos")
    await master.enable()
    await master.until_reported("the Ingress default/shop-kairos-tls exists, and is not managed by Kairos")
    await master.until_listed("http://shop.kairos", "https://wiki.kairos")
    await master.api.remove(await master.api.get(KIND, "default", "shop-kairos-tls"))
    await master.until_listed("https://shop.kairos", "https://wiki.kairos")


async def test_each_namespace_gets_the_root_certificate(master):
    async def roots():
        found = await master.api.list("ConfigMap", fields="metadata.name=kairos-root-ca.crt")
        return {each["metadata"]["namespace"]: each["data"]["ca.crt"] for each in found}

    await master.enable()
    await master.api.create({"kind": "Namespace", "metadata": {"name": "team"}})
    await master.until_found(roots, dict.fromkeys(("default", "kube-system", "team"), ROOT.certificate))


async def test_a_host_stays_in_its_namespace_when_an_older_ingress_lists_it_after_a_restart(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        host = Master(tmp_path, kubeconfig)
        await host.add("blog", "blog.kairos")  # the older one, or else the first in the alphabet
        await host.add("shop", "*.shop.kairos", "kube-system")
        async with running(host.apps, host):
            await host.until_found(host.holders, {"blog.kairos": "default", "_.shop.kairos": "kube-system"})
        await host.api.patch(KIND, "default", "blog", {"spec": {"rules": [{"host": "www.shop.kairos"}]}})
        host = Master(tmp_path, kubeconfig)
        async with running(host.apps, host):
            await host.until_reported("the namespace kube-system has *.shop.kairos")
            await host.api.remove(await host.api.get(KIND, "kube-system", "shop"))
            await host.until_listed("http://www.shop.kairos")
            await host.until_found(host.holders, {"www.shop.kairos": "default"})


async def test_an_http_route_gets_a_name_and_its_gateway_a_certificate(master):
    def item(kind, name, **fields):
        return {"apiVersion": f"{GROUP}/v1", "kind": kind, "metadata": {"namespace": "default", "name": name}, **fields}

    await master.enable()
    for resource in ("httproutes", "gateways"):
        definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        spec = {"versions": [{"name": "v1", "served": True}]}
        await master.api.create({**definition, "metadata": {"name": f"{resource}.{GROUP}"}, "spec": spec})
    rules = [{"backendRefs": [{"name": "shop", "port": 80}]}]
    route = item(
        "HTTPRoute", "shop", spec={"hostnames": ["shop.kairos"], "parentRefs": [{"name": "web"}], "rules": rules}
    )
    await master.api.create(route)
    await master.until_reported("the Gateway default/web of the HTTPRoute default/shop does not exist")
    listener = {"name": "https", "port": 8443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "web-tls"}]}}
    await master.api.create(
        item("Gateway", "web", spec={"listeners": [listener]}, status={"addresses": [{"value": "10.1.0.1"}]})
    )
    await master.until_listed("https://shop.kairos")
    verify(await master.chain("web-tls"), "shop.kairos")
    assert (applications(master)[0].service, applications(master)[0].addresses) == ("default/shop:80", ("10.1.0.1",))
    assert not await master.names(KIND)


async def test_a_change_of_one_ingress_reads_no_other_certificate(master, monkeypatch):
    urls = [f"https://app-{number}.kairos" for number in range(3)]
    for number in range(3):
        await master.add(f"app-{number}", f"app-{number}.kairos")
    await master.enable()
    await master.until_listed(*urls)
    paths = []
    send = KubernetesClient._request

    async def counting(client, method, path, *arguments, **options):
        paths.append(path)
        return await send(client, method, path, *arguments, **options)

    # The writes are made in order, so those of the earlier plans are done once this one is.
    await master.add("first", "first.kairos")
    await master.until_listed(*urls, "https://first.kairos")
    monkeypatch.setattr(KubernetesClient, "_request", counting)
    await master.api.patch(KIND, "default", "app-0", {"metadata": {"labels": {"team": "blue"}}})
    await master.api.patch("Secret", "default", "app-1-kairos-tls", {"metadata": {"annotations": {"note": "new"}}})
    await master.add("last", "last.kairos")
    await master.until_listed(*urls, "https://first.kairos", "https://last.kairos")
    read = [each for each in paths if "/secrets/app-" in each or "/secrets?" in each]
    assert read == ["/api/v1/namespaces/default/secrets/app-1-kairos-tls"]  # the patch above
