"""The findings of `kairos doctor` for given facts about a machine."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest

from kairos_app.doctor.host_checks import (
    BORN,
    MIN_FREE_BYTES,
    MachineFacts,
    examine_guests,
    examine_health,
    examine_machine,
)
from kairos_core.config import Config, parse_config
from kairos_core.crypto.token import format_token, new_token
from kairos_core.errors import EngineError
from kairos_core.host.lan_addresses import LanAddress
from kairos_core.model import EngineState, EngineStatus, Finding, Severity
from kairos_core.registry.providers import Kind, Provider
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_core.settings import SecretStr
from kairos_testing.engines import FakeEngine, FakeService

TOKEN = format_token(new_token(lambda alphabet: alphabet[0]))
HEALTHY = MachineFacts(
    lan=(LanAddress("eth0", "192.168.1.7"),),
    unix_now=BORN + 1e7,
    is_root=True,
    ruleset=(),
    free=10 * MIN_FREE_BYTES,
    public=(),
)
SHUT = [{"chain": {"family": "ip", "table": "filter", "name": "INPUT", "hook": "input", "policy": "drop"}}]


@pytest.fixture(scope="module")
def config() -> Config:
    return parse_config([("kairos.yaml", f"p2p: {{network_token: {TOKEN}}}\n")])


def found(machine: MachineFacts, config: Config) -> dict[str, Finding]:
    return {finding.check: finding for finding in examine_machine(machine, config)}


def test_a_healthy_machine_passes_all_checks(config: Config) -> None:
    assert {finding.verdict for finding in found(HEALTHY, config).values()} == {Severity.OK}


@pytest.mark.parametrize(
    ("check", "machine", "said"),
    [
        ("LAN", replace(HEALTHY, lan=()), "no LAN interface"),
        ("date", replace(HEALTHY, unix_now=0.0), "1970-01-01"),
        (
            "secrecy",
            replace(HEALTHY, public=[("/oem/a.yaml", f"p2p: {TOKEN}"), ("/oem/b.yaml", "k3s: {}")]),
            "/oem/a.yaml",
        ),
        ("firewall", replace(HEALTHY, ruleset=SHUT), "'ip filter INPUT'"),
        ("disk", replace(HEALTHY, free=MIN_FREE_BYTES - 1), "1.0 GiB"),
    ],
)
def test_each_problem_is_reported_with_a_fix(check: str, machine: MachineFacts, said: str, config: Config) -> None:
    findings = found(machine, config)
    assert [name for name, finding in findings.items() if finding.verdict is Severity.WRONG] == [check]
    assert said in findings[check].message
    assert findings[check].remedy


def test_unreadable_firewall_rules_are_reported_as_a_note_not_an_error(config: Config) -> None:
    assert found(replace(HEALTHY, ruleset=None), config)["firewall"].verdict is Severity.NOTE


@pytest.mark.parametrize(
    ("settings", "is_required"),
    [
        ("metrics: {address: 0.0.0.0}", False),
        ("metrics: {enable: true}", False),
        ("metrics: {enable: true, address: 127.0.0.1}", False),
        ("metrics: {enable: true, address: 10.1.0.7}", False),
        ("metrics: {enable: true, address: 0.0.0.0}", True),
        ("metrics: {enable: true}, vpn: {create: false, use: false}", True),
    ],
)
def test_the_firewall_must_allow_the_metrics_port_only_if_the_port_is_on_the_lan(
    settings: str, is_required: bool
) -> None:
    config = parse_config([("kairos.yaml", f"p2p: {{network_token: {TOKEN}, {settings}}}")], load_plugins().sections())
    assert ("7375/tcp" in found(replace(HEALTHY, ruleset=SHUT), config)["firewall"].message) == is_required


@dataclass
class Left(FakeEngine):
    """An engine that is installed on a machine without a running agent."""

    state: EngineStatus = field(default_factory=lambda: EngineStatus(EngineState.ABSENT))
    runs: bool = True
    trouble: str = ""

    def __post_init__(self) -> None:
        super().__init__()

    async def status(self) -> EngineStatus:
        if self.trouble:
            raise EngineError(self.trouble)
        return self.state

    async def service(self) -> FakeService | None:
        service = FakeService()
        service.runs = self.runs
        return service if self.state.state is not EngineState.ABSENT else None


def health(engine: FakeEngine, config: Config) -> list[Finding]:
    offer = Provider(Kind.ENGINE, "left", lambda: engine, {}, "kairos-left", "1")
    return list(examine_health(config, PluginRegistry([], [offer])))


def test_there_is_no_health_finding_if_kubernetes_was_never_started(config: Config) -> None:
    assert health(Left(), config) == []
    assert list(examine_health(config, PluginRegistry([], []))) == []


@pytest.mark.parametrize(
    ("state", "runs", "verdict", "remedy"),
    [
        (EngineState.READY, True, Severity.OK, ""),
        (EngineState.STARTING, True, Severity.WRONG, "wait a minute or two; if nothing changes: kairos engine logs"),
        (EngineState.FAILED, True, Severity.WRONG, "fix the cause, then run: kairos engine restart"),
        (EngineState.FAILED, False, Severity.WRONG, "kairos engine start"),
    ],
)
def test_kubernetes_health_is_checked_without_an_agent(
    state: EngineState, runs: bool, verdict: Severity, remedy: str, config: Config
) -> None:
    [found] = health(Left(EngineStatus(state, "it says so", join_token=SecretStr("hush")), runs), config)
    assert (found.check, found.verdict, found.message) == ("Kubernetes", verdict, "it says so")
    assert found.remedy.startswith(remedy)
    assert bool(found.remedy) is (verdict is Severity.WRONG)


def test_doctor_reports_an_unreadable_state_file_of_the_kubernetes_service(config: Config) -> None:
    [found] = health(Left(trouble="the record is readable only by root"), config)
    assert (found.verdict, found.message) == (Severity.WRONG, "the record is readable only by root")


def test_a_blocked_random_port_is_a_problem_only_with_guests(config: Config) -> None:
    shut = replace(HEALTHY, ruleset=SHUT)
    assert list(examine_guests(shut, config, 0)) == []
    assert [each.verdict for each in examine_guests(HEALTHY, config, 40123)] == [Severity.OK]
    [finding] = examine_guests(shut, config, 40123)
    assert finding.verdict is Severity.WRONG
    assert "blocks 40123/udp, the VPN's port, which is random without p2p.vpn.port" in finding.message
    assert "udp dport '{ 40123 }' accept" in finding.remedy
