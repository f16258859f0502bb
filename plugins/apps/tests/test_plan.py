"""The plan for a snapshot of a cluster: the owner of each host, what is listed, and what is written."""

import random
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from kairos_apps.certificates import Certificate, Signer, read_secret
from kairos_apps.changes import Action
from kairos_apps.gateways import read_gateway, read_route
from kairos_apps.ingresses import MAX_NAMESPACE_HOSTS, MAX_OBJECT_HOSTS, assign_hosts, read_ingress
from kairos_apps.plan import Snapshot, make_plan

from kairos_core.ledger.entry import MAX_VALUE, pack
from kairos_testing.kubernetes.ingress import ingress_object

NOW = datetime(2026, 6, 1, tzinfo=UTC)
EMPTY = Snapshot(
    ingresses=(),
    routes=(),
    gateways={},
    classes=(),
    secrets={},
    reserved=(),
    recorded={},
    holders={},
    listed=(),
    internal={},
    roots={},
    root="root",
    key="k" * 180,
    signer=Signer(fingerprint="ca"),
    problems=(),
    failures={},
    now=NOW,
)


def ingress(key, *hosts, created="", address="10.1.0.1", annotations=None, **spec):
    namespace, name = key.split("/")
    item = ingress_object(name, "", **spec)
    item["metadata"] |= {"namespace": namespace, "creationTimestamp": created, "annotations": annotations}
    item["spec"]["rules"] = [item["spec"]["rules"][0] | {"host": host} for host in hosts]
    return read_ingress(item | {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})


def route(*hostnames, namespace="default", conditions=(), **parent):
    spec = {"hostnames": hostnames, "parentRefs": [{"name": "web", "namespace": "default", **parent}]}
    status = {"parents": [{"conditions": conditions}]}
    return read_route({"metadata": {"namespace": namespace, "name": "shop"}, "spec": spec, "status": status})


def gateway(annotations=None, conditions=(), **fields):
    listener = {"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "tls"}]}}
    item = {
        "metadata": {"namespace": "default", "annotations": annotations},
        "spec": {"listeners": [listener | fields]},
        "status": {"addresses": [{"value": "10.1.0.1"}], "listeners": [{"name": "https", "conditions": conditions}]},
    }
    return {"default/web": read_gateway(item)}


def plan_for(*ingresses, **fields):
    return make_plan(replace(EMPTY, ingresses=ingresses, **fields))


def listed(plan):
    return [row[0] for row in plan.entry.get("hosts", ())]


def issued(plan):
    return {str(each.target): each.body["hosts"] for each in plan.changes if each.action is Action.ISSUE}


def numbered(stem, count):
    return [f"{stem}-{number}.kairos" for number in range(count)]


@pytest.mark.parametrize("seed", range(30))
def test_no_two_namespaces_have_overlapping_hosts_and_a_holder_loses_none(seed):
    def overlap(one, other):
        return one == other or any(a[0] == "*" and b.endswith(a[1:]) for a, b in ((one, other), (other, one)))

    chance = random.Random(seed)
    names = [f"{first}{rest}.kairos" for first in ("", "a.", "*.", "*.a.", "b.a.") for rest in "xy"]
    holders = {}
    for _ in range(20):
        hosts_of = {namespace: chance.sample(names, 3) for namespace in "abc"}
        ingresses = [ingress(f"{each}/web", *hosts, created=str(chance.random())) for each, hosts in hosts_of.items()]
        hosts = assign_hosts(ingresses, (), holders)
        owners = {host: each.namespace for host, each in hosts.owners.items()}
        assert all(owners[host] == namespace for host, namespace in holders.items() if host in hosts_of[namespace])
        assert not any(overlap(one, other) and owners[one] != owners[other] for one in owners for other in owners)
        for host, refused, _ in hosts.refused:
            assert any(overlap(host, other) and owners[other] != refused.namespace for other in owners)
        holders = owners


def test_a_namespace_over_its_limits_affects_only_its_own_hosts():
    many = [ingress(f"team/web-{each}", *numbered(f"app{each}", 2 * MAX_OBJECT_HOSTS)) for each in range(8)]
    plan = plan_for(*many, ingress("default/shop", "shop.kairos", created="later"))
    assert len(plan.holders) == MAX_NAMESPACE_HOSTS + 1
    assert "shop.kairos" in listed(plan)
    assert list(issued(plan)).index("Secret default/shop-kairos-tls") <= 1
    reasons = {each.problem.message.partition("ignored: ")[2] for each in plan.states if not each.is_accepted}
    assert reasons == {
        "only the first 500 hosts of an Ingress are used",
        "the namespace lists more than 2500 hosts below .kairos",
    }


def test_many_hosts_with_one_problem_do_not_hide_another_problem():
    unserved = [ingress(f"default/web-{each}", f"web-{each}.kairos", address="") for each in range(8)]
    plan = plan_for(*unserved, ingress("default/wiki", "wiki.kairos"))
    [target] = [
        each.target for each in plan.changes if each.target.name == "wiki-kairos-tls" and each.action is Action.ISSUE
    ]
    plan = plan_for(*unserved, ingress("default/wiki", "wiki.kairos"), failures={target: "exceeded quota"})
    messages = [message for message, _ in plan.entry["problems"]]
    assert "does not resolve" in messages[0]
    assert "exceeded quota" in messages[1]


def test_a_listed_host_keeps_its_name_and_its_service_when_others_are_added():
    shop = ingress("default/shop", *numbered("shop", 250), created="later")
    before = plan_for(shop)
    assert [row[2] for row in before.entry["hosts"]] == ["default/shop:80"] * 250
    older = [ingress(f"team-{each}/web", *numbered(f"app{each}", 300)) for each in range(5)]
    after = plan_for(shop, *older, listed=listed(before), recorded=before.holders)
    assert listed(after)[:250] == listed(before)
    without_name = [each for each in after.states if each.host not in listed(after)]
    assert len(without_name) > 500
    assert all(f"{each.host} has no name" in each.problem.message for each in without_name)


@pytest.mark.parametrize("seed", range(10))
def test_the_entry_always_fits_into_the_ledger(seed):
    chance = random.Random(seed)
    ingresses = [
        ingress(
            f"{'n' * chance.randint(1, 60)}/{'s' * chance.randint(1, 60)}{number}",
            f"{'h' * chance.randint(1, 10 * seed + 1)}{number}.kairos",
            address=f"10.1.{seed}.{chance.randrange(250)}",
            ingressClassName="é" * 250,
        )
        for number in range(1200)
    ]
    hosts = [host for each in ingresses for host in each.backends]
    plan = plan_for(*ingresses, classes=["traefik"], listed=hosts[: seed * 100])
    assert len(pack(plan.entry | {"is_stale": True})) <= MAX_VALUE
    assert "more problems" in plan.entry["problems"][-1][0]


def test_the_address_of_a_node_is_replaced_by_that_in_the_vpn():
    plan = plan_for(ingress("a/b", "b.kairos", address="192.0.2.1"), internal={"192.0.2.1": "10.1.0.1"})
    assert plan.entry["addresses"] == [["10.1.0.1"]]


@pytest.mark.parametrize(
    ("fields", "classes", "reason"),
    [
        ({"ingressClassName": "nginx"}, ["traefik"], "has the class 'nginx', which does not exist"),
        ({"annotations": {"kubernetes.io/ingress.class": "nginx"}, "address": ""}, ["traefik"], "the class 'nginx'"),
        ({"address": ""}, [], "no ingress controller has given"),
    ],
)
def test_an_ingress_that_no_controller_serves_has_the_reason(fields, classes, reason):
    [state] = plan_for(ingress("a/b", "b.kairos", **fields), classes=classes).states
    assert reason in state.problem.message


@pytest.mark.parametrize(
    "annotations", [{"kairos.io/https": "false"}, {"traefik.ingress.kubernetes.io/router.entrypoints": "web"}]
)
def test_a_host_that_wants_no_certificate_is_no_problem(annotations):
    plan = plan_for(ingress("a/b", "b.kairos", annotations=annotations))
    assert not issued(plan)
    assert "problems" not in plan.entry
    assert "b.kairos has no certificate" in plan.states[0].https_problem.message


def test_nothing_is_deleted_while_the_ca_cannot_sign():
    secrets = {"a/unused": Certificate(is_own=True)}
    assert [each.action for each in plan_for(secrets=secrets).changes] == [Action.DELETE]
    assert not plan_for(secrets=secrets, signer=Signer()).changes


@pytest.mark.parametrize(("manager", "count"), [("kairos-apps", 1), ("unknown", 1), ("kubectl-client-side-apply", 0)])
def test_a_users_copy_of_a_secret_is_not_deleted(manager, count):
    metadata = {"labels": {"app.kubernetes.io/managed-by": "kairos-apps"}, "managedFields": [{"manager": manager}]}
    assert len(plan_for(secrets={"a/unused": read_secret({"metadata": metadata})}).changes) == count


def test_another_certificate_for_a_host_is_reported_wherever_an_ingress_names_it():
    shop = Certificate(names=frozenset({"shop.kairos"}), end=NOW + timedelta(80))
    tls = [{"secretName": "tls"}]
    ingresses = ingress("shop/web", "shop.kairos", tls=tls), ingress("staging/web", "staging.example", tls=tls)
    assert not plan_for(*ingresses, secrets={"shop/tls": shop, "staging/tls": shop}).states[0].https_problem
    state, _ = plan_for(*ingresses, secrets={"shop/tls": shop, "staging/tls": replace(shop, end=NOW)}).states
    assert "the Secret staging/tls, which the Ingress staging/web uses" in state.https_problem.message


ISSUED = Certificate(is_own=True, names=frozenset({"b.kairos"}), end=NOW + timedelta(80), signer="ca")


def plan_with_chart(loaded, secrets):
    """The user's Ingress names the Secret `chart`, and Kairos' Ingress names `loaded`."""
    own = ingress("a/b-kairos-tls", "b.kairos", tls=[{"secretName": loaded}])
    own = replace(own, is_own=True, backends={"b.kairos": ()})
    return plan_for(ingress("a/b", "b.kairos", tls=[{"secretName": "chart"}]), own, secrets=secrets)


def test_the_secret_that_an_ingress_names_is_not_created():
    plan = plan_for(ingress("a/b", "b.kairos", tls=[{"secretName": "chart"}]))
    assert issued(plan) == {"Secret a/b-kairos-tls": ["b.kairos"]}


def test_a_secret_with_the_users_name_is_deleted_only_after_its_replacement_is_loaded():
    def changes(loaded, *names):
        plan = plan_with_chart(loaded, dict.fromkeys(names, ISSUED))
        assert plan.states[0].has_certificate
        return [(each.action, str(each.target)) for each in plan.changes if each.target.namespace == "a"]

    both = "a/chart", "a/b-kairos-tls"
    assert changes("chart", "a/chart") == [(Action.ISSUE, "Secret a/b-kairos-tls")]
    assert changes("chart", *both) == [(Action.APPLY, "Ingress a/b-kairos-tls")]
    assert changes("b-kairos-tls", *both) == [(Action.DELETE, "Secret a/chart")]


def test_a_copy_that_an_ingress_names_is_reported_because_it_is_not_renewed():
    copy = replace(ISSUED, is_copy=True, end=NOW + timedelta(5))
    [state] = plan_with_chart("b-kairos-tls", {"a/chart": copy, "a/b-kairos-tls": ISSUED}).states
    assert "may be served with the certificate in the Secret a/chart" in state.https_problem.message


def test_a_certificate_with_only_a_common_name_is_reported():
    own = Certificate(is_own=True, names=frozenset({"b.kairos"}), end=NOW + timedelta(80), signer="ca")
    ingresses = [
        ingress("a/b", "b.kairos", tls=[{"secretName": "mine"}]),
        replace(ingress("a/b-kairos-tls", "b.kairos", tls=[{"secretName": "b-kairos-tls"}]), is_own=True),
    ]
    plan = plan_for(*ingresses, secrets={"a/mine": Certificate(common_name="b.kairos"), "a/b-kairos-tls": own})
    assert "may be served with the certificate in the Secret a/mine" in plan.states[0].https_problem.message


def test_a_class_annotation_that_the_field_overrides_is_not_copied():
    item = ingress("a/b", "b.kairos", annotations={"kubernetes.io/ingress.class": "nginx"}, ingressClassName="traefik")
    plan = plan_for(item, secrets={"a/b-kairos-tls": Certificate(is_own=True, names=frozenset({"b.kairos"}))})
    [own] = [each.body for each in plan.changes if str(each.target) == "Ingress a/b-kairos-tls"]
    assert own["spec"]["ingressClassName"] == "traefik"
    assert not any(own["metadata"]["annotations"].values())


def test_long_names_that_differ_only_at_the_end_get_a_secret_each():
    plan = plan_for(*(ingress(f"a/{'x' * 252}{each}", f"{each}.kairos") for each in "ab"))
    assert list(issued(plan).values()) == [["a.kairos"], ["b.kairos"]]
    assert all(len(each.target.name) <= 253 for each in plan.changes)


@pytest.mark.parametrize(("name", "is_served"), [("traefik", False), ("nginx", True)])
def test_traefik_does_not_send_a_host_without_paths_to_the_default_backend(name, is_served):
    item = ingress_object("b", "", ingressClassName=name, rules=[{"host": "b.kairos"}])
    item["spec"]["defaultBackend"] = {"service": {"name": "web", "port": {"number": 80}}}
    [state] = plan_for(read_ingress(item | {"status": {"loadBalancer": {"ingress": [{"ip": "10.1.0.1"}]}}})).states
    assert (state.problem is None) == is_served


def test_thousands_of_tls_entries_give_one_certificate():
    tls = [{"secretName": f"tls-{number}"} for number in range(5000)]
    plan = plan_for(ingress("a/b", *numbered("app", 400), tls=tls))
    assert list(issued(plan)) == ["Secret a/b-kairos-tls"]


SHARED = {"allowedRoutes": {"namespaces": {"from": "All"}}}
REFUSED = [{"type": "Accepted", "status": "False", "reason": "NotAllowedByListeners"}]


@pytest.mark.parametrize(
    ("item", "gateways", "hosts"),
    [
        (route("shop.kairos", "shop.example"), gateway(), ["shop.kairos"]),
        (route(), gateway(hostname="shop.kairos"), ["shop.kairos"]),
        (route("*.apps.kairos"), gateway(hostname="a.b.apps.kairos"), ["a.b.apps.kairos"]),
        (route("a.apps.kairos", "b.kairos"), gateway(hostname="*.apps.kairos"), ["a.apps.kairos"]),
        (route("shop.kairos", namespace="team", sectionName="https"), gateway(**SHARED), ["shop.kairos"]),
    ],
)
def test_a_route_has_the_hosts_that_its_listener_matches(item, gateways, hosts):
    plan = plan_for(routes=[item], gateways=gateways)
    assert listed(plan) == hosts
    assert issued(plan) == {"Secret default/tls": hosts}


@pytest.mark.parametrize(
    ("item", "gateways", "reason"),
    [
        (route("shop.kairos", namespace="team"), gateway(), "no listener of a Gateway allows"),
        (route("shop.kairos", sectionName="other"), gateway(), "no listener of a Gateway allows"),
        (
            route("shop.kairos", port=80, conditions=REFUSED),
            gateway(),
            "refuses the HTTPRoute default/shop: NotAllowed",
        ),
        (route("shop.kairos"), gateway(protocol="HTTP", tls=None), "no listener for HTTPS"),
        (route("shop.kairos"), gateway({"cert-manager.io/issuer": "own"}), "the Secret default/tls does not exist"),
        (route("shop.kairos"), gateway(tls={"certificateRefs": [{"namespace": "b", "name": "c"}]}), "b/c does not"),
    ],
)
def test_a_route_without_a_certificate_has_the_reason(item, gateways, reason):
    plan = plan_for(routes=[item], gateways=gateways)
    assert not issued(plan)
    assert reason in plan.entry["problems"][0][0]


def test_a_listener_that_does_not_work_is_the_reason_for_a_refused_route():
    conditions = [{"type": "Accepted", "status": "False", "reason": "PortUnavailable", "message": "no entry point"}]
    [state] = plan_for(routes=[route("shop.kairos", conditions=REFUSED)], gateways=gateway(None, conditions)).states
    assert "the listener https of its Gateway does not work: PortUnavailable: no entry point" in state.problem.message


def test_a_host_stays_in_the_full_certificate_of_a_gateway():
    certificate = Certificate(is_own=True, names=frozenset({"shop.kairos"}), end=NOW + timedelta(80), signer="ca")
    routes = [route(*numbered("app", MAX_OBJECT_HOSTS), namespace="aaa"), route("shop.kairos")]
    plan = plan_for(routes=routes, gateways=gateway(**SHARED), secrets={"default/tls": certificate})
    assert "shop.kairos" in issued(plan)["Secret default/tls"]


def test_an_object_of_another_namespace_cannot_stop_the_renewal_of_a_secret():
    other = gateway(tls={"certificateRefs": [{"namespace": "shop", "name": "web-kairos-tls"}]})
    plan = plan_for(ingress("shop/web", "shop.kairos"), routes=[route("other.kairos")], gateways=other)
    assert issued(plan) == {"Secret shop/web-kairos-tls": ["shop.kairos"]}


def test_a_namespace_with_an_unreadable_ingress_keeps_its_hosts_and_certificates():
    secrets = dict.fromkeys(("shop/tls", "old/tls"), Certificate(is_own=True))
    plan = plan_for(secrets=secrets, recorded={"shop.kairos": "shop", "old.kairos": "old"}, unreadable={"shop"})
    assert [each.target.namespace for each in plan.changes if each.action is Action.DELETE] == ["old"]
    assert [each.body for each in plan.changes if each.action is Action.APPLY] == [{"data": {"old.kairos": None}}]


def steps_of_plan(count):
    """Count the calls that a plan makes, with each Ingress in its own namespace, and every other one a wildcard."""
    ingresses = [ingress(f"app-{n}/web", f"*.app-{n}.kairos" if n % 2 else f"app-{n}.kairos") for n in range(count)]
    steps = 0

    def step(*_):
        nonlocal steps
        steps += 1

    before = sys.getprofile()
    sys.setprofile(step)
    try:
        plan = plan_for(*ingresses, reserved=[f"node-{number}" for number in range(count)])
    finally:
        sys.setprofile(before)
    assert len(plan.holders) == count
    return steps


def test_the_work_of_a_plan_grows_in_proportion_to_the_hosts():
    assert steps_of_plan(300) < 12 * steps_of_plan(30)


def test_a_host_of_another_domain_has_a_state_but_neither_a_name_nor_a_certificate():
    own = ingress("a/web", "blog.example.org", "example.org", "", tls=[{"hosts": ["*.example.org"]}])
    plan = plan_for(own, routes=[route("wiki.example.org")], gateways=gateway())
    states = {each.host: each.has_certificate for each in plan.states}
    assert states == {"blog.example.org": True, "example.org": False, "wiki.example.org": True}
    assert (listed(plan), plan.holders, plan.changes) == ([], {}, [])


def test_another_namespace_cannot_turn_off_the_probe_of_a_host():
    later = ingress("b/web", "a.example", "b.example", created="2", annotations={"kairos.io/probe": "false"})
    plan = plan_for(later, ingress("a/web", "a.example", created="1"))
    assert {each.host: each.probe for each in plan.states} == {"a.example": "", "b.example": "false"}


@pytest.mark.parametrize("classes", [(), ("traefik",), ("nginx", "traefik")])
def test_an_ingress_that_no_controller_serves_is_reported_with_its_class(classes):
    [state] = plan_for(ingress("a/web", "blog.kairos", address="", ingressClassName="nginx"), classes=classes).states
    assert "the class 'nginx'" in state.problem.message
    assert "install" not in state.problem.remedy


@pytest.mark.parametrize("gateways", [{}, {"default/web": gateway()["default/web"]._replace(addresses=())}])
def test_a_route_that_no_controller_serves_is_reported_with_the_setting_of_traefik(gateways):
    [state] = plan_for(routes=[route("shop.kairos")], gateways=gateways).states
    assert "providers.kubernetesGateway.enabled" in state.problem.remedy
