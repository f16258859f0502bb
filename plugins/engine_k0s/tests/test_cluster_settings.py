"""Which keys and flags belong to the cluster, and how a controller inherits them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from kairos_engine_k0s import ControllerSettings, K0sEngine
from kairos_engine_k0s.launch import CONFIG, HOME
from kairos_engine_k0s.tokens import sample_token

from kairos_core import Attachment, EngineError, Join, NodePlan, Role, SecretStr
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="10.1.0.7"))
FLAGS = ("--disable-components=metrics-server", "--enable-metrics-scraper")
SPEC = {
    "storage": {"type": "kine", "kine": {"dataSource": "postgres://k0s:hunter2@db/k0s"}},
    "network": {"serviceCIDR": "10.99.0.0/16", "podCIDR": "10.244.0.0/16"},
    "api": {"address": "10.1.0.9", "extraArgs": {"audit-policy-file": "/etc/audit.yaml"}},
}


def engine(root: Path, *args: str, supervisor: FakeSupervisor | None = None, **spec: Any) -> K0sEngine:
    Disk(HOME, root).write(File("/usr/local/bin/k0s", "", 0o755))
    settings = ControllerSettings(args=args, config={"spec": spec})
    return K0sEngine(settings, root=root, supervisor=supervisor or FakeSupervisor())


def heir(k0s: K0sEngine, first: K0sEngine) -> K0sEngine:
    k0s.cluster_settings().inherit({each.name: each.value for each in first.cluster_settings().own()})
    return k0s


def test_own_settings_leave_out_defaults_passwords_and_the_machines_address(tmp_path: Path) -> None:
    own = engine(tmp_path, *FLAGS, "--labels=a=b", "--debug", **SPEC).cluster_settings().own()
    assert {each.name.removeprefix("k0s.config.spec."): (each.shown, each.scope, each.files) for each in own} == {
        "--disable-components": ("metrics-server", SettingScope.SHARED, ()),
        "--enable-metrics-scraper": ("true", SettingScope.SHARED, ()),
        "api.extraArgs.audit-policy-file": ("/etc/audit.yaml", SettingScope.SHARED, ("/etc/audit.yaml",)),
        "network.serviceCIDR": ("10.99.0.0/16", SettingScope.CREATION, ()),
        "storage.kine.dataSource": ("postgres://k0s@db/k0s", SettingScope.CREATION, ()),
        "storage.type": ("kine", SettingScope.CREATION, ()),
    }


@pytest.mark.parametrize("own", [None, "postgres://k0s:changed@db/k0s"])
@pytest.mark.parametrize("is_in_config", [False, True])
async def test_a_database_is_inherited_in_both_spellings_and_an_own_password_wins(tmp_path, own, is_in_config) -> None:
    url = SPEC["storage"]["kine"]["dataSource"]
    first = engine(tmp_path, storage=SPEC["storage"]) if is_in_config else engine(tmp_path)
    first.cluster_settings().use_database(None if is_in_config else SecretStr(url))
    assert {each.shown for each in first.cluster_settings().own()} == {"kine", "postgres://k0s@db/k0s"}
    second = engine(tmp_path)
    second.cluster_settings().use_database(own and SecretStr(own))
    await heir(second, first).apply(replace(MASTER, datastore=own and SecretStr(own)))
    storage = yaml.safe_load(Disk(HOME, tmp_path).read(CONFIG))["spec"]["storage"]
    assert (storage["type"], storage["kine"]) == ("kine", {"dataSource": own or url})
    assert second.has_external_datastore
    assert (own or url) in (await second.service()).secrets()


def test_a_part_of_a_cloud_config_names_what_cannot_change(tmp_path: Path) -> None:
    values = {
        "k0s.config.spec.network.provider": "calico",
        "k0s.config.spec.telemetry.enabled": False,
        "k0s-worker.args": ["--taints=a=b:NoSchedule", "--kubelet-extra-args='--node-labels=a=b --v=2'"],
    }
    k0s = engine(tmp_path)
    assert {each.name: (each.scope, each.role) for each in k0s.cluster_settings().among(values)} == {
        "k0s.config.spec.network.provider": (SettingScope.CREATION, Role.MASTER),
        "k0s.config.spec.telemetry.enabled": (SettingScope.SHARED, Role.MASTER),
        "--taints": (SettingScope.REGISTRATION, Role.WORKER),
        "--node-labels": (SettingScope.REGISTRATION, Role.WORKER),
    }
    dynamic = heir(k0s, engine(tmp_path, "--enable-dynamic-config")).cluster_settings()
    assert {each.scope for each in dynamic.among(values) if each.role is Role.MASTER} == {SettingScope.CREATION}


async def test_a_controller_inherits_what_it_lacks(tmp_path: Path) -> None:
    k0s = heir(engine(tmp_path, "--disable-components=helm"), engine(tmp_path, *FLAGS, **SPEC))
    k0s.use_arguments(k0s.arguments())
    await k0s.apply(MASTER)
    spec = yaml.safe_load(Disk(HOME, tmp_path).read(CONFIG) or "")["spec"]
    assert (spec["storage"]["type"], spec["api"]["address"]) == ("kine", "10.1.0.7")
    preview = k0s.preview(MASTER)
    steps = {step.text: step.why for step in preview.steps}
    assert "10.99.0.0/16" in preview.inbound.networks
    assert steps["--disable-components=helm"] == "k0s.args"
    assert "inherits" in steps[FLAGS[1]]
    assert FLAGS[0] not in steps


async def test_inheriting_what_already_runs_restarts_nothing(tmp_path: Path) -> None:
    supervisor, spec = FakeSupervisor(), SPEC | {"api": {}}
    first = engine(
        tmp_path, *FLAGS, "--debug", supervisor=supervisor, **spec | {"network": {"serviceCIDR": "10.9.0.0/16"}}
    )
    await first.apply(MASTER)
    await heir(first, first).apply(MASTER)
    await heir(engine(tmp_path, "--debug", supervisor=supervisor), first).apply(MASTER)
    assert supervisor.orders() == ["restart k0scontroller", "start k0scontroller", "start k0scontroller"]


def test_a_users_own_file_must_have_the_clusters_ranges(tmp_path: Path) -> None:
    Disk(HOME, tmp_path).write(File("/etc/first.yaml", "spec: {network: {serviceCIDR: 10.99.0.0/16}}"))
    k0s = heir(engine(tmp_path, "--config=/etc/second.yaml"), engine(tmp_path, "--config=/etc/first.yaml"))
    with pytest.raises(EngineError, match=r"/etc/second\.yaml lacks spec\.network\.serviceCIDR"):
        k0s.preview(MASTER)


async def test_a_worker_restarts_to_read_a_changed_profile(tmp_path: Path) -> None:
    supervisor = FakeSupervisor()
    plan = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.1.0.2:6443", sample_token()))
    for pods in (100, 100, 200):
        profiles = [{"name": "default", "values": {"maxPods": pods}}]
        await engine(tmp_path, supervisor=supervisor, workerProfiles=profiles).apply(plan)
    assert supervisor.orders() == ["restart k0sworker", "start k0sworker", "restart k0sworker"]


async def test_only_a_database_that_others_can_reach_allows_more_masters(tmp_path: Path) -> None:
    await engine(tmp_path, **SPEC).apply(MASTER)
    await engine(tmp_path).datastore().check_growth()
    await engine(tmp_path, storage={"type": "kine"}).apply(MASTER)
    with pytest.raises(EngineError, match="cannot add masters"):
        await engine(tmp_path).datastore().check_growth()
