"""Each finding reaches a bridge without root, unless the manual lists it as local."""

import re
import runpy
from functools import cache
from pathlib import Path

import pytest

from kairos_app.cli.bridges.rootless import unprivileged
from kairos_app.control.node_report import NodeReport
from kairos_app.doctor.hidden_jobs import jobs_hidden_from_laptops
from kairos_app.load_balancer.failover import failover_of
from kairos_core.agent.agent import Node
from kairos_core.cluster.actions import Actions
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.local_state import LocalState
from kairos_core.config import parse_config
from kairos_core.model import Finding, Role, Severity
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network
from kairos_testing.lifecycle.new_bridge import LOCAL_CODES

ROOT = Path(__file__).parent.parent
PAGE = (ROOT / "docs/reference/findings.md").read_text()

OF_THE_AGENT = ("kairos_app/health/", "kairos_core/health/", "kairos_core/cluster/addresses/address_pool.py")
"""The checks that every agent and bridge runs."""

ON_REQUEST = ("kairos_app/cli/diagnosis/doctor_requests.py", "kairos_failover/risks.py", "kairos_failover/survey.py")
"""The checks for which `kairos doctor` asks separately."""

IN_THE_BRIDGE = {
    "kairos_app/builtin/machine_health/": "machine-health",
    **{
        f"kairos_apps/{name}.py": "apps" for name in ["entry", "job", "lan_only", "listing", "master", "plan", "states"]
    },
    "kairos_fleet/": "fleet",
    "kairos_images/": "images",
    "kairos_notify/": "notify",
    "kairos_volumes/": "volumes",
    "kairos_sdk/kubernetes/cache.py": "volumes",
}
"""The modules whose findings a job reads from the ledger."""

FROM_A_MASTER = {
    "kairos_app/builtin/firewall/refusals.py": "p2p.vpn.firewall",
    "kairos_apps/load_balancers.py": "load-balancers",
    "kairos_apps/service_ports.py": "service-ports",
    "kairos_apps/zones.py": "zones",
    "kairos_failover/node_monitor.py": "failover",
    "kairos_failover/site_dns.py": "failover",
    "kairos_shares/": "shares",
}
"""The modules whose findings only a master's job has."""

FANS = """
    from kairos_core import Finding, Job, Severity, hookimpl
    from kairos_core.model import FindingKind

    class Fans(Job):
        async def run(self, host): ...

        def facts(self):
            return {"fans": "2"}

        def examine(self):
            stopped = Finding("fan", Severity.WRONG, "it has stopped", kind=FindingKind("fan", is_per_machine=True))
            return [stopped, Finding("room", Severity.NOTE, "it is hot"), Finding("dust", Severity.OK, "none")]

    @hookimpl
    def register_job(register):
        register("fans", Fans, TRAITS)
"""


def codes_by_table() -> dict[str, list[str]]:
    tables = (each.partition("\n") for each in PAGE.partition("\n## Codes")[2].split("\n### ")[1:])
    return {title: re.findall(r"^\| `([a-z0-9-]+)` \|", rows, re.MULTILINE) for title, _, rows in tables}


def local_codes() -> set[str]:
    """Return the codes of the tables that the section on local findings names."""
    paragraph = PAGE.partition("\n## Local findings\n\n")[2].partition("\n\n")[0]
    return {code for title in re.findall(r"\[([^]]+)\]\(#", paragraph) for code in codes_by_table()[title]}


def shared_codes() -> set[str]:
    return {code for codes in codes_by_table().values() for code in codes} - local_codes()


@cache
def sources() -> dict[str, str]:
    paths = [*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")]
    return {str(path): path.read_text() for path in paths}


def config_with(plugins):
    return parse_config([("test", Network.new(1).cloud_config())], plugins.sections())


@pytest.fixture
async def master_of(tmp_path):
    """Return a function that makes a master with the installed plugins. It does not run."""
    nodes = []

    def make():
        plugins = load_plugins()
        node = Node(config_with(plugins), plugins, tmp_path / "state")
        nodes.append(node)
        node._introduce()
        durable = node.reconciler.actions.local.durable
        decision = Decision("kairos-1", node.driver.me, durable.incarnation)
        node.reconciler.reconciler.actions = Actions(LocalState(durable), decision=decision, role=Role.MASTER)
        return node

    yield make
    for node in nodes:
        node.driver._store.close()
        node.driver._thread.shutdown()


def test_each_code_is_local_or_has_a_known_way_to_the_laptop() -> None:
    known = (*OF_THE_AGENT, *ON_REQUEST, *IN_THE_BRIDGE, *FROM_A_MASTER)
    texts = "".join(text for path, text in sources().items() if any(each in path for each in known))
    assert len(shared_codes()) > 100
    assert {code for code in shared_codes() if f'"{code}"' not in texts} == set()


@cache
def codes_of_one_machine() -> set[str]:
    kinds = runpy.run_path(str(ROOT / "scripts/finding_kinds.py"))["declared_kinds"]()
    return {code for code, keywords in kinds.items() if keywords.get("is_per_machine") == "True"}


def test_a_code_of_one_machine_is_listed_as_local_unless_that_machine_publishes_it() -> None:
    assert codes_of_one_machine() - local_codes() == {"disk-read-only", "kubernetes-keeps-exiting", "undervoltage"}


def test_the_lifecycle_test_knows_the_local_codes_of_the_manual() -> None:
    of_the_command = set(codes_by_table()["Checks of the command"])
    assert local_codes() - of_the_command - codes_of_one_machine() == LOCAL_CODES


def test_a_bridge_without_root_runs_the_jobs_that_read_findings_from_the_ledger() -> None:
    plugins = load_plugins()
    jobs = unprivileged(config_with(plugins), plugins.offers("job").values()).p2p.plugins.jobs
    assert set(IN_THE_BRIDGE.values()) <= set(jobs)


async def test_a_master_publishes_the_findings_of_exactly_the_jobs_that_the_bridge_lacks(master_of) -> None:
    node = master_of()
    for name, job in node.parts.jobs.items():
        job.examine = lambda name=name: [Finding(name, Severity.NOTE, "found")]
    published = {each.check for each in NodeReport(node, failover_of(node)).for_bridges()}
    assert published >= set(FROM_A_MASTER.values())
    assert published.isdisjoint(IN_THE_BRIDGE.values())


async def test_no_official_job_hides_a_part_of_the_status_from_laptops(master_of) -> None:
    node = master_of()
    assert list(jobs_hidden_from_laptops(node.parts.jobs, node.plugins)) == []


@pytest.mark.parametrize("traits", ["", "needs_root=True", "needs_root=False"])
async def test_a_third_partys_findings_are_published_and_its_hidden_facts_are_noticed(
    install, master_of, traits
) -> None:
    install("acme-fans", FANS.replace("TRAITS", traits))
    node = master_of()
    report = NodeReport(node, failover_of(node))
    assert [each.message for each in report.for_bridges()] == ["it is hot"]
    assert "it has stopped" in [each.message for each in report.further_problems()]
    warnings = "".join(jobs_hidden_from_laptops(node.parts.jobs, node.plugins))
    assert ("the facts of the job 'fans'" in warnings) == (not traits)
