"""The notes on what the loss of a machine would stop, from Kubernetes objects to the answer that a peer gets."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_failover import risk_requests, survey
from kairos_failover.risk_requests import read_findings
from kairos_failover.risks import MAX_OF_MACHINE, MAX_OVERVIEW, Cluster, document_of, findings_of, risks_of
from kairos_failover.survey import Surveyor, read_cluster

from kairos_core import ClusterInfo, EngineError, Finding, Member, PeerId, Severity, TransportError
from kairos_sdk.peers.messages import MAX_JSON
from kairos_testing.jobs import FakeJobHost

MEMBERS = [Member(PeerId(bytes([n]) * 32), f"n{n}", "kairos") for n in (1, 2, 3)]
ON_N2 = {"nodeSelector": {"kubernetes.io/hostname": "n2"}}
CLAIM = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]}


def item(kind, key, metadata=None, **fields):
    namespace, _, name = key.rpartition("/")
    return {"kind": kind, "metadata": {"namespace": namespace, "name": name, "uid": key, **(metadata or {})}, **fields}


def node(name, ready="True", **spec):
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return item("Node", name, {"labels": {"kubernetes.io/hostname": name}}, spec=spec, status=status)


def pod(key, on="n2", kind="ReplicaSet", labels=None, **spec):
    """Return a ready pod. Its workload has its name without the last part."""
    owner = key.partition("/")[2].rpartition("-")[0] + ("-abc" if kind == "ReplicaSet" else "")
    owners = [{"apiVersion": "apps/v1", "kind": kind, "name": owner, "controller": True}] if kind else []
    metadata = {"ownerReferences": owners, "labels": {"pod-template-hash": "abc", **(labels or {})}}
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    return item("Pod", key, metadata, spec={"nodeName": on, **spec}, status=status)


def dns(name, on="n2"):
    return pod(f"kube-system/coredns-{name}", on, labels={"k8s-app": "kube-dns"})


def volume(key="shop/db", on="n2", metadata=None, source="local"):
    rule = {"key": "kubernetes.io/hostname", "operator": "In", "values": [on]}
    affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}}} if on else {}
    name = key.replace("/", "-")
    return [
        item("PersistentVolumeClaim", key, metadata, spec={"volumeName": name}),
        item("PersistentVolume", name, spec={source: {}, **affinity}),
    ]


def deployment(key, template=None, **spec):
    return item("Deployment", key, spec={"template": {"spec": template or {}}, **spec})


class Objects:
    """Fixed objects in place of the API server, whose fake has only the Nodes of running servers."""

    def __init__(self):
        self.items = [node(each.name) for each in MEMBERS]
        self.scans = 0
        self.answers = asyncio.Event()
        self.answers.set()

    async def scan(self, kind, **_):
        self.scans += kind == "Pod"
        await self.answers.wait()
        for each in await self.list(kind):
            yield each

    async def list(self, kind, **_):
        return [each for each in self.items if each["kind"] == kind.rpartition("/")[2]]

    async def get(self, *_):
        return None


@pytest.fixture
def objects(monkeypatch):
    made = Objects()
    monkeypatch.setattr(survey, "connect", lambda _: made)
    return made


@pytest.fixture
def host(tmp_path):
    made = FakeJobHost(tmp_path)
    made.me = MEMBERS[0]
    made.others = MEMBERS[1:]
    made.cluster = ClusterInfo(id="k", generation=1, masters=frozenset(each.peer for each in MEMBERS))
    made.jobs["volumes"] = SimpleNamespace(examine=list)
    return made


async def notes(host, machine="", obstacles=None, is_on=True):
    return findings_of(risks_of(await read_cluster(host, obstacles or {}, is_on=is_on)), machine)


async def test_a_cluster_whose_pods_are_spread_or_replaceable_survives(host, objects):
    objects.items += [dns("a"), dns("b", "n3"), pod("shop/web-a"), pod("shop/logs-a", kind="DaemonSet", **ON_N2)]
    objects.items += [pod("shop/db-0", kind="StatefulSet"), pod("shop/db-1", "n3", "StatefulSet")]
    objects.items += [pod("shop/of-an-operator", kind="Cluster"), *volume(on="", source="nfs")]
    [found] = await notes(host)
    assert (found.verdict, found.message) == (Severity.OK, "the cluster survives the loss of any one machine")


@pytest.mark.parametrize("kind", ["containers", "initContainers"])
async def test_a_workload_is_named_until_a_second_node_has_its_device(host, objects, kind):
    needs = {kind: [{"name": "main", "resources": {"limits": {"nvidia.com/gpu": "1"}}}]}
    objects.items += [pod("shop/web-a"), pod("shop/model-a", **needs)]
    objects.items[1]["status"]["allocatable"] = {"nvidia.com/gpu": "1"}
    [found] = await notes(host)
    assert (found.code, found.subject) == ("loss-of-pinned-workload", "Deployment shop/model")
    assert found.message.endswith("no other node that may run it has nvidia.com/gpu")
    objects.items[2]["status"]["allocatable"] = {"nvidia.com/gpu": "1"}
    assert [each.verdict for each in await notes(host)] == [Severity.OK]


@pytest.mark.parametrize(
    ("items", "code", "command"),
    [
        ([dns("a")], "loss-stops-dns", "kubectl -n kube-system scale deployment coredns --replicas=2"),
        ([dns("a"), dns("b")], "loss-stops-dns", "kubectl -n kube-system delete pod coredns-b"),
        (
            [dns("a"), deployment("kube-system/coredns", replicas=2)],
            "loss-stops-dns",
            "kubectl -n kube-system get pods -o wide",
        ),
        ([pod("web/nginx-a", labels={"app.kubernetes.io/name": "ingress-nginx"})], "loss-stops-ingress", None),
        ([*volume(), pod("shop/db-0", kind="StatefulSet", **CLAIM)], "loss-of-volume", "kairos volume restore shop/db"),
        (
            [*volume(on="", source="hostPath"), pod("shop/db-a", **CLAIM)],
            "loss-of-volume",
            "kairos volume restore shop/db",
        ),
        (volume(source="csi"), "loss-of-volume", None),
        ([pod("shop/db-0", kind="StatefulSet")], "loss-of-statefulset", "kubectl -n shop delete pod --force db-0"),
        ([pod("shop/web-a", **ON_N2)], "loss-of-pinned-workload", "kubectl -n shop edit deployment web"),
        (
            [pod("shop/web-a"), deployment("shop/web", {"nodeName": "n2"})],
            "loss-of-pinned-workload",
            "kubectl -n shop edit deployment web",
        ),
        (
            [pod("shop/web-a"), deployment("shop/web", strategy={"type": "Recreate"})],
            "loss-delays-workload",
            "kubectl -n shop delete pod --force web-a",
        ),
        ([pod("shop/shell", kind="")], "loss-of-bare-pod", None),
    ],
)
async def test_each_single_point_of_failure_gets_one_note_with_its_machine(host, objects, items, code, command):
    objects.items += items
    [found] = await notes(host)
    assert (found.verdict, found.code, found.commands) == (Severity.NOTE, code, (command,) if command else ())
    assert found.message.startswith("if n2 is lost, ")
    assert await notes(host, "n2") == [found]
    assert [each.verdict for each in await notes(host, "n3")] == [Severity.OK]


async def test_the_note_on_dns_says_why_its_pods_are_not_spread(host, objects):
    objects.items += [dns("a")]
    [found] = await notes(host, obstacles={"coredns": "its replicas are set to 1"})
    assert found.message.endswith("Kairos does not spread its pods: its replicas are set to 1")


async def test_a_service_with_pods_on_the_only_master_and_elsewhere_is_named(host, objects):
    services = {
        "split": (["n1", "n2"], {}),
        "workers": (["n2", "n3"], {}),
        "master": (["n1"], {}),
        "headless": (["n1", "n2"], {"clusterIP": "None"}),
        "local": (["n1", "n2"], {"internalTrafficPolicy": "Local"}),
    }
    for name, (nodes, spec) in services.items():
        objects.items += [pod(f"shop/{name}-{on}", on, labels={"app": name}) for on in nodes]
        objects.items += [
            item("Service", f"{it}/{name}", spec={"selector": {"app": name}, **spec}) for it in ("shop", "other")
        ]
    assert [each.verdict for each in await notes(host)] == [Severity.OK]
    host.cluster = replace(host.cluster, masters=frozenset([host.me.peer]))
    found = [(each.code, each.subject) for each in await notes(host, "n1")]
    assert found == [("loss-of-only-master", "n1"), ("loss-breaks-service", "shop/split")]


async def test_no_advice_puts_dns_on_the_only_master(host, objects):
    host.cluster = replace(host.cluster, masters=frozenset([host.me.peer]))
    objects.items = [node("n1"), node("n2"), dns("a")]
    [found] = await notes(host, "n2")
    assert (found.code, found.commands) == ("loss-stops-dns", ("kubectl get nodes",))


async def test_cordoned_nodes_give_one_note_and_not_one_for_each_workload(host, objects):
    objects.items = [node("n1", unschedulable=True), node("n2"), node("n3", unschedulable=True)]
    objects.items += [pod("shop/web-a"), pod("shop/api-a")]
    assert [each.code for each in await notes(host)] == ["loss-of-only-node"]


async def test_the_advice_for_a_volume_depends_on_its_backups(host, objects):
    off = Finding("volumes", Severity.NOTE, "off", code="volume-backups-off", subject="shop/db")
    host.jobs["volumes"] = SimpleNamespace(examine=lambda: [off])
    objects.items += [*volume(), *volume("shop/cache", metadata={"annotations": {"kairos.io/backup": "No"}})]
    objects.items += volume("shop/scratch", metadata={"ownerReferences": [{"kind": "Pod"}]})
    cache, database = await notes(host)
    assert "start it empty" in cache.remedy
    assert database.commands == ("kairos volume list", "kairos volume restore shop/db")
    del host.jobs["volumes"]
    assert [each.commands for each in await notes(host)] == [(), ()]


@pytest.mark.parametrize(
    ("masters", "is_external", "code", "commands"),
    [
        ([True], False, "loss-of-only-master", ("kairos restore", "kairos cluster grow --masters 3")),
        ([True, True, False], False, "loss-of-quorum", ("kairos restore",)),
        ([True, True, True, True, False], False, "", ()),
        ([True], True, "loss-of-only-master", ("kairos restore", "kairos cluster grow --masters 2")),
        ([True, True], True, "", ()),
        ([True, False], True, "loss-of-quorum", ("kairos status",)),
    ],
)
def test_the_masters_need_a_margin(masters, is_external, code, commands):
    machines = frozenset("abcde")
    cluster = Cluster(
        is_on=True,
        machines=machines,
        open_machines=machines,
        masters=dict(zip("abcde", masters, strict=False)),
        has_external_datastore=is_external,
    )
    assert [(each.code, each.commands) for each in findings_of(risks_of(cluster))] == [(code, commands)]


def test_the_overview_leaves_two_members_of_etcd_to_the_note_of_the_doctor():
    machines = frozenset("abc")
    risks = risks_of(Cluster(is_on=True, machines=machines, open_machines=machines, masters={"a": True, "b": True}))
    assert findings_of(risks) == []
    assert [each.code for each in findings_of(risks, "a")] == ["loss-of-quorum"]


async def test_failover_that_is_off_gets_a_note_unless_there_is_only_one_machine(host, objects):
    [found] = await notes(host, is_on=False)
    assert (found.code, found.commands) == ("failover-off", ("kairos apply failover.yaml",))
    host.cluster = replace(host.cluster, masters=frozenset([host.me.peer]))
    objects.items = [node("n1"), dns("a", "n1"), *volume(on="n1")]
    assert [each.code for each in await notes(host, is_on=False)] == ["one-machine"]


async def test_the_answers_about_a_large_cluster_are_bounded(host, objects):
    objects.items += [node(f"n{n}") for n in range(4, 1001)]
    for n in range(2000):
        objects.items += volume(f"{'s' * 63}/{n:0253}", f"n{n % 1000 + 1}")
    for n in range(100):
        objects.items += [pod(f"{'s' * 63}/{n:0250}-{each}", kind="StatefulSet") for each in range(6)]
    risks = risks_of(await read_cluster(host, {}, is_on=True))
    *listed, rest = findings_of(risks)
    assert len(listed) == MAX_OVERVIEW
    assert rest.message.startswith(f"{2100 - MAX_OVERVIEW} more ")
    assert len(findings_of(risks, "n1000")) == 2
    assert len(findings_of(risks, "n2")) == MAX_OF_MACHINE + 1
    assert len(json.dumps(list(map(document_of, findings_of(risks, "n2"))))) < MAX_JSON


@asynccontextmanager
async def surveying(host):
    surveyor = Surveyor(host, {}, is_on=True)
    task = asyncio.create_task(surveyor.run())
    yield surveyor
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def test_requests_share_one_survey_and_a_slow_one_serves_the_next_request(host, objects, monkeypatch):
    async with surveying(host) as surveyor:
        await asyncio.sleep(0)
        objects.answers.clear()
        monkeypatch.setattr(survey, "ANSWER_TIME", 0)
        answers = await asyncio.gather(*(surveyor.findings("") for _ in range(20)))
        assert {each.code for [each] in answers} == {"loss-risks-unknown"}
        objects.answers.set()
        monkeypatch.setattr(survey, "ANSWER_TIME", 60)
        assert [each.verdict for each in await surveyor.findings("")] == [Severity.OK]
    assert objects.scans == 1


async def test_an_unreadable_object_fails_only_the_request(host, objects):
    objects.items.append(item("PersistentVolumeClaim", "shop/odd"))
    async with surveying(host) as surveyor:
        with pytest.raises(EngineError, match="spec"):
            await surveyor.findings("")


@pytest.mark.parametrize("failure", [TransportError("too old"), {"findings": 5}])
async def test_the_next_master_is_asked_and_its_answer_stays_a_bounded_note(host, monkeypatch, failure):
    hostile = {"verdict": "wrong", "message": "\x1b[2J" * 9000, "remedy": "wait", "commands": ["reboot"], "code": "a"}
    replies = [failure, {"findings": [hostile] * 999}]

    async def ask(*_):
        if isinstance(reply := replies.pop(0), Exception):
            raise reply
        return reply

    monkeypatch.setattr(risk_requests.ServiceClient, "ask", ask)
    found = await read_findings(host, "")
    assert len(found) == MAX_OF_MACHINE + 1
    assert (found[0].verdict, found[0].commands, found[0].message.isprintable()) == (Severity.NOTE, (), True)
