"""Prometheus' `promtool` accepts the alert rules, and each rule fires only in its own situation."""

import subprocess
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from kairos_app.builtin.monitoring.commands import metrics

pytestmark = pytest.mark.system

DAY = 86400


def agent(name: str, states: str = "ready ready ready", **gauges: float | str | None) -> dict[str, str]:
    """Return 70 minutes of the time series of one agent. `states` are those of the machines a, b and c."""
    healthy = {"backup_age_seconds": 3000, "backup_interval_seconds": 3600, "backup_copies": 2, "rollouts_halted": 0}
    healthy |= {"certificate_expiry_timestamp_seconds": 60 * DAY, "ca_expiry_timestamp_seconds": 100 * DAY}
    labels = f'job="kairos",instance="{name}"'
    series = {f"kairos_{key}{{{labels}}}": value for key, value in (healthy | gauges).items() if value is not None}
    for machine, state in zip("abc", states.split(), strict=True):
        series[f'kairos_machine_state{{{labels},machine="{machine}",state="{state}"}}'] = 1
    return {key: f"{value}+0x70" for key, value in {**series, f"up{{{labels}}}": 1}.items()}


def unscraped(name: str) -> dict[str, str]:
    return {f'up{{job="kairos",instance="{name}"}}': "0+0x70"}


CLAIM = {"claim": "shop/db", "reason": "the volume shop/db has no backup yet: c is offline"}


def volume_problem(name: str) -> dict[str, str]:
    labels = ",".join(f'{key}="{value}"' for key, value in {"job": "kairos", "instance": name, **CLAIM}.items())
    return agent(name, volumes=2, volumes_without_backup=1) | {f"kairos_volume_problem{{{labels}}}": "1+0x70"}


OUTSIDE_COPY = {"KairosOutsideCopyProblem": ({}, "The copy outside the cluster is late or damaged.")}

SITUATIONS = {
    "healthy": (agent("a") | agent("b", "ready idle stopped"), {}),
    "dead machine": (
        agent("a", "ready ready silent") | agent("b", "ready ready silent") | unscraped("c"),
        {"KairosMachineDown": ({"machine": "c"}, "c does not answer.")},
    ),
    "one agent disagrees": (agent("a", "ready ready silent") | agent("b") | agent("c"), {}),
    "removed machine": (agent("a", "ready ready removed") | unscraped("c"), {}),
    "isolated machine": (
        agent("a", "ready unknown unknown") | agent("b", "silent ready ready"),
        {
            "KairosMachineIsolated": ({"instance": "a"}, "a reaches no other machine."),
            "KairosMachineDown": ({"machine": "a"}, "a does not answer."),
        },
    ),
    "failed machine": (
        agent("a", "ready failed ready"),
        {
            "KairosMachineFailed": ({"machine": "b"}, "Kubernetes has failed on b."),
            "KairosMachineNotReady": ({"machine": "b"}, "Kubernetes is not ready on b."),
        },
    ),
    "stuck machine": (
        agent("a", "ready ready starting"),
        {"KairosMachineNotReady": ({"machine": "c"}, "Kubernetes is not ready on c.")},
    ),
    "all targets down": (
        unscraped("a") | unscraped("b"),
        {"KairosNoAgentScraped": ({}, "Prometheus cannot scrape any Kairos agent.")},
    ),
    "no target": ({}, {"KairosNoAgentScraped": ({"job": ""}, "Prometheus cannot scrape any Kairos agent.")}),
    "one target down": (
        agent("a") | unscraped("b"),
        {"KairosAgentNotScraped": ({"instance": "b"}, "Prometheus cannot scrape b.")},
    ),
    "old backup": (
        agent("a", backup_age_seconds=3 * 3600),
        {"KairosBackupTooOld": ({}, "The newest backup of the cluster is 3h 0m 0s old.")},
    ),
    "one agent knows only an old backup": (agent("a", backup_age_seconds=DAY) | agent("b"), {}),
    "backups disabled": (agent("a", backup_age_seconds=DAY, backup_interval_seconds=None), {}),
    "no backup": (
        agent("a", backup_age_seconds=None, backup_interval_seconds=None, backup_copies=0),
        {"KairosBackupMissing": ({}, "The cluster has no backup.")},
    ),
    "volumes with backups": (agent("a", volumes=2, volumes_without_backup=0), {}),
    "volume without a backup": (
        volume_problem("a") | volume_problem("b"),
        {"KairosVolumeBackupProblem": (CLAIM, f"Check the backups: {CLAIM['reason']}.")},
    ),
    "good outside copy": (agent("a", backup_offsite_problems=0, volume_offsite_problems=0), {}),
    "late outside copy": (agent("a", backup_offsite_problems=1, volume_offsite_problems=0), OUTSIDE_COPY),
    "late outside copy of volumes": (agent("a", backup_offsite_problems=0, volume_offsite_problems=2), OUTSIDE_COPY),
    "expiring certificate": (
        agent("a") | agent("b", certificate_expiry_timestamp_seconds=29 * DAY),
        {"KairosCertificateExpiring": ({"instance": "b"}, "A Kubernetes certificate of b has less than 30 days left.")},
    ),
    "expiring CA": (
        agent("a", ca_expiry_timestamp_seconds=89 * DAY),
        {"KairosCAExpiring": ({}, "A CA certificate of the cluster has less than 90 days left.")},
    ),
    "etcd almost full": (
        agent("a", etcd_size_bytes=90, etcd_quota_bytes=100, etcd_full=0),
        {"KairosEtcdAlmostFull": ({}, "etcd uses 90% of its quota.")},
    ),
    "etcd full": (
        agent("a", etcd_full=1),
        {"KairosEtcdFull": ({}, "etcd is full, so Kubernetes refuses every change.")},
    ),
    "halted rollout": (agent("a", rollouts_halted=1), {"KairosRolloutHalted": ({}, "A rollout has halted.")}),
}
"""The time series of each situation, and the labels and summary of each alert that must fire."""


@pytest.fixture
def rules_file(tmp_path: Path) -> Path:
    (path := tmp_path / "rules.yml").write_text(CliRunner().invoke(metrics, ["rules"]).stdout)
    return path


def promtool(*arguments: object) -> None:
    done = subprocess.run(["promtool", *map(str, arguments)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def expected_alerts(rule: dict, firing: dict) -> list[dict]:
    if rule["alert"] not in firing:
        return []
    labels, summary = firing[rule["alert"]]
    labels = {key: value for key, value in {"job": "kairos", **rule["labels"], **labels}.items() if value}
    return [{"exp_labels": labels, "exp_annotations": {**rule["annotations"], "summary": summary}}]


def test_promtool_accepts_the_alert_rules(rules_file: Path) -> None:
    promtool("check", "rules", "--lint-fatal", rules_file)


def test_each_alert_fires_only_in_its_own_situation_and_not_in_the_first_minute(rules_file: Path) -> None:
    rules = [rule for group in yaml.safe_load(rules_file.read_text())["groups"] for rule in group["rules"]]
    assert {rule["alert"] for rule in rules} == {alert for _, firing in SITUATIONS.values() for alert in firing}
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": [{"series": key, "values": values} for key, values in series.items()],
            "alert_rule_test": [
                {"eval_time": time, "alertname": rule["alert"], "exp_alerts": expected_alerts(rule, alerts)}
                for time, alerts in (("1m", {}), ("65m", firing))
                for rule in rules
            ],
        }
        for name, (series, firing) in SITUATIONS.items()
    ]
    test_file = rules_file.with_name("tests.yml")
    test_file.write_text(yaml.safe_dump({"rule_files": [rules_file.name], "tests": tests}))
    promtool("test", "rules", test_file)
