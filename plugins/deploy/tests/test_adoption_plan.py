"""What `kairos deploy --adopt` concludes from the machines' reports, and the options of it and of --hand-back."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_deploy.adoption_plan import Survey, describe_plan, find_conflicts, in_order, role_of
from kairos_deploy.facts import Facts, find_problems
from kairos_deploy.processes import DeployError

from kairos_app.cli import kairos

REPORT = {"name": "a", "address": "10.0.0.1", "cluster": "c1", "version": "v1.36.3+k3s1", "unit": "k3s", "files": []}
FIELDS = [*REPORT, "state", "datastore", "port", "is_first", "shared", "nodes", "has_upgrade_controller"]
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5)


def cluster(servers="a", agents="w", **changes):
    """Return the surveys of machines that are named by letters. `changes` has other fields for some of them."""
    plain = Survey.parse(json.dumps(REPORT))
    datastore = "etcd" if len(servers) > 1 else "sqlite"
    server = replace(plain, datastore=datastore, port=6443, nodes=frozenset(servers + agents))
    found = {name: replace(server if name in servers else plain, name=name) for name in agents + servers}
    return {name: replace(each, **changes.get(name, {})) for name, each in found.items()}


@settings(derandomize=True, database=None)
@given(st.dictionaries(st.sampled_from(FIELDS), SCALARS | st.lists(SCALARS, max_size=2), max_size=2))
def test_any_report_gives_a_plan_or_an_error(changes):
    try:
        surveys = cluster() | {"w": Survey.parse(json.dumps(REPORT | changes))}
    except DeployError:
        return
    assert surveys["w"].state in ("", "taken", "confirmed")
    assert list(find_conflicts(surveys)) or list(describe_plan(surveys))


@pytest.mark.parametrize("text", ["", "[]", "{}", "[" * 100_000, json.dumps(REPORT | {"state": "later"})], ids=len)
def test_an_invalid_report_is_an_error(text):
    with pytest.raises(DeployError, match="invalid"):
        Survey.parse(text)


@pytest.mark.parametrize(
    "surveys",
    [
        cluster(),
        cluster("a", ""),
        cluster("abc", a={"shared": {"--tls-san=a"}}),
        cluster("ab", a={"shared": {"--disable=traefik"}}, b={"shared": {"--disable=traefik"}}),
    ],
)
def test_a_whole_cluster_has_no_conflict(surveys):
    assert list(find_conflicts(surveys)) == []


@pytest.mark.parametrize(
    ("surveys", "reason"),
    [
        (cluster(w={"cluster": "c2"}), "different clusters: w; a"),
        (cluster("", "w"), "none of these machines is a server"),
        (cluster("ab", "", a={"nodes": {"a"}}, b={"nodes": {"b"}}), "the server a has no Node for b"),
        (cluster("ab", b={"datastore": "sqlite"}), "a, b do not share their data"),
        (cluster(w={"name": "a"}, a={"nodes": {"a"}}), "two machines have the same Node"),
        (cluster(a={"nodes": {"a", "w", "x; y"}}), "kubectl delete node 'x; y'"),
        (cluster(w={"version": "v1.35.1+k3s1"}), "w: v1.35.1+k3s1; a: v1.36.3+k3s1"),
        (cluster("a", "", a={"version": "unknown"}), "is no release of k3s"),
        (cluster("abc", a={"shared": {"--disable=traefik"}}), "--disable=traefik to all servers, and b, c lacks it"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_machines_that_are_not_one_whole_cluster_have_one_conflict(surveys, reason):
    [conflict] = find_conflicts(surveys)
    assert reason in conflict


def test_the_server_that_began_the_cluster_goes_first_and_the_agents_last_in_any_order_of_the_hosts():
    surveys = cluster("xyz", "ba", y={"is_first": True})
    for each in (surveys, dict(reversed(surveys.items()))):
        assert [role_of(host, each) for host in "yxa"] == ["master/clusterinit", "master/ha", "worker"]
        assert in_order(each) == list("yxzab")
    assert role_of("a", cluster()) == "master"


def test_the_plan_names_each_machine_with_its_files_and_has_only_the_warnings_that_apply():
    plan = "\n".join(describe_plan(cluster("abc", w={"files": ("/etc/config.yaml",)})))
    assert "  w: the agent w at 10.0.0.1, from k3s.service\n    changes /etc/config.yaml" in plan
    assert "Warning" not in plan
    assert "pauses" not in plan
    plan = "\n".join(describe_plan(cluster("ab", b={"has_upgrade_controller": True})))
    assert all(
        text in plan for text in ("The API pauses", "Warning: system-upgrade-controller", "Warning: two servers")
    )


def problems_of(*has, adopts):
    tools = (f"program.{tool}" for tool in ("tar", "gzip", "sha256sum", "sed", "df"))
    facts = [("system", "Linux"), ("machine", "x86_64"), ("kubernetes", "/var/lib/rancher/k3s")]
    facts += [*((tool, "/bin/tool") for tool in tools), *(("has", each) for each in (*has, "init"))]
    return list(find_problems(Facts(facts), "k3s", None, adopts=adopts))


@pytest.mark.parametrize(("system", "named"), [("nixos", "NixOS"), ("kairos-os", "Kairos OS")])
def test_a_system_that_writes_the_unit_again_is_not_adopted(system, named):
    [problem] = problems_of(system, adopts=True)
    assert named in problem


def test_a_running_k3s_needs_the_option_and_the_other_advice_says_what_it_deletes():
    assert problems_of(adopts=True) == []
    [problem] = problems_of(adopts=False)
    assert "--adopt" in problem
    assert "local volumes" in problem


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--dry-run", "--dry-run needs --adopt or --hand-back."),
        ("--adopt --hand-back", "--hand-back cannot be used with --adopt."),
        ("--adopt --update", "--update cannot be used with --adopt."),
        ("--adopt --masters 3", "--masters cannot be used with --adopt."),
        ("--adopt --k3s-version v1.36.3+k3s1", "--k3s-version cannot be used with --adopt."),
        ("--hand-back --open-firewall", "--open-firewall cannot be used with --hand-back."),
    ],
)
def test_an_option_that_would_have_no_effect_is_a_usage_error(options, error, tmp_path):
    result = CliRunner(env={"PATH": str(tmp_path)}).invoke(kairos, ["deploy", *options.split(), "localhost"])
    assert (result.exit_code, error in result.output) == (2, True), result.output
