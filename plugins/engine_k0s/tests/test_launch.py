from __future__ import annotations

from collections.abc import Callable

import pytest
import yaml
from kairos_engine_k0s.configuration import cluster_config
from kairos_engine_k0s.launch import HOME, launch_of
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings

from kairos_core import Attachment, EngineError, Join, Manifest, NodePlan, Role, SecretStr
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim
from kairos_sdk.service.definition import File, Home, Service

Make = Callable[..., str]


@pytest.mark.parametrize(
    ("role", "reason"),
    [(Role.NONE, "runs no Kubernetes"), (Role.WORKER, "Wait for a master"), (Role.HA, "Wait for a master")],
)
def test_an_invalid_kubernetes_configuration_is_refused_with_the_reason(role: Role, reason: str) -> None:
    with pytest.raises(EngineError, match=reason):
        launch_of(NodePlan(role, "a", Attachment()), ControllerSettings(), WorkerSettings())


def test_an_additional_master_with_an_external_database_needs_a_join_token() -> None:
    plan = NodePlan(Role.HA, "a", Attachment(), cluster_token=SecretStr("t"), datastore=SecretStr("postgres://db"))
    with pytest.raises(EngineError, match="master/ha needs a join token"):
        launch_of(plan, ControllerSettings(), WorkerSettings())


@pytest.mark.parametrize(
    ("given", "arguments", "token"),
    [
        ({"args": ["--token-file=/root/token"]}, ("--token-file=/root/token",), None),
        ({"args": ["a-token"]}, ("--token-file=/etc/k0s/token",), File("/etc/k0s/token", "a-token")),
        ({"env": {"K0S_TOKEN": "a-token"}}, ("--token-file=/etc/k0s/token",), File("/etc/k0s/token", "a-token")),
    ],
)
def test_a_manually_configured_worker_joins_with_the_configured_token(
    given: dict[str, object], arguments: tuple[str, ...], token: File | None
) -> None:
    launch = launch_of(NodePlan(Role.WORKER, "a", Attachment()), ControllerSettings(), WorkerSettings.checked(given))
    assert launch.arguments == ("worker", "--kubelet-extra-args=--hostname-override=a", *arguments)
    assert launch.token == token
    assert not launch.environment


def test_a_user_token_file_is_not_overwritten_even_at_the_default_path() -> None:
    worker = WorkerSettings(args=("--token-file=/etc/k0s/token",))
    join = Join("https://10.1.0.2:6443", SecretStr("{}"))
    launch = launch_of(NodePlan(Role.WORKER, "a", Attachment(), join=join), ControllerSettings(), worker)
    assert launch.token is None


def test_a_join_token_of_another_engine_is_refused_without_being_shown() -> None:
    join = Join("https://10.1.0.2:6443", SecretStr("K10f00d::server:hidden"))
    with pytest.raises(EngineError, match="not a k0s token") as caught:
        launch_of(NodePlan(Role.WORKER, "a", Attachment(), join=join), ControllerSettings(), WorkerSettings())
    assert "hidden" not in str(caught.value)


@pytest.mark.parametrize("name", ["../../etc/passwd.yaml", "script.sh", "a/b.yaml"])
def test_a_manifest_name_cannot_escape_the_manifest_directory(name: str) -> None:
    plan = NodePlan(Role.MASTER, "a", Attachment(manifests=(Manifest(name, ""),)))
    with pytest.raises(EngineError, match="not a valid manifest name"):
        launch_of(plan, ControllerSettings(), WorkerSettings())


def test_a_static_pod_manifest_gets_the_api_port_and_kubeconfig_path() -> None:
    pod = Manifest("kubevip.yaml", "", static_pod=True, template=f"{Manifest.PORT} {Manifest.KUBECONFIG}")
    plan = NodePlan(Role.MASTER, "a", Attachment(manifests=(pod,)))
    launch = launch_of(plan, ControllerSettings(config={"spec": {"api": {"port": 7443}}}), WorkerSettings())
    assert launch.manifests == (File("/etc/k0s/static-pods/kubevip.yaml", "7443 /var/lib/k0s/pki/admin.conf"),)
    assert launch.arguments[-1].endswith(" --pod-manifest-path=/etc/k0s/static-pods")
    with pytest.raises(EngineError, match=r"Set kubevip\.static_pod: false"):
        launch_of(plan, ControllerSettings(args=("--enable-worker=false",)), WorkerSettings())


@pytest.mark.parametrize(("text", "port"), [("spec: {api: {port: 7443}}", 7443), ("spec: [", 6443), ("spec: 1", 6443)])
def test_the_api_port_is_read_from_a_user_provided_k0s_yaml(text: str, port: int) -> None:
    controller = ControllerSettings(args=("--config=/root/k0s.yaml",))
    plan = NodePlan(Role.MASTER, "a", Attachment())
    assert launch_of(plan, controller, WorkerSettings(), {"/root/k0s.yaml": text}.get).spec.api_port == port


def test_controllers_and_workers_are_separate_services() -> None:
    join = Join("", SecretStr("a-plain-token-of-k0s"))
    controller, worker = (
        launch_of(NodePlan(role, "a", Attachment(), join=join), ControllerSettings(), WorkerSettings())
        for role in (Role.HA, Role.WORKER)
    )
    ranges = ("10.244.0.0/16", "10.96.0.0/12")
    assert controller.definition == Service(
        "k0scontroller", controller.arguments, controller.environment,
        title="k0s (controller)", documentation="https://docs.k0sproject.io", block="k0s", no_proxy=ranges,
    )  # fmt: skip
    assert worker.definition == Service(
        "k0sworker", worker.arguments, worker.environment,
        title="k0s (worker)", documentation="https://docs.k0sproject.io", block="k0s-worker", no_proxy=ranges,
    )  # fmt: skip


def test_the_state_and_settings_paths_match_earlier_releases() -> None:
    assert Home("/var/lib/kairos/engine_k0s", "/etc/k0s") == HOME


def test_files_and_ports_follow_the_configured_arguments() -> None:
    controller = ControllerSettings(args=("--data-dir /srv/k0s", "--kubelet-extra-args=--healthz-port=10300"))
    place = Attachment(manifests=(Manifest("vip.yaml", ""),))
    launch = launch_of(NodePlan(Role.MASTER, "a", place), controller, WorkerSettings())
    assert (launch.data_directory, launch.health_port, launch.node_name) == ("/srv/k0s", 10300, "a")
    assert launch.manifests[0].path == "/srv/k0s/manifests/kairos/vip.yaml"


def test_a_cluster_started_with_the_single_flag_cannot_be_joined() -> None:
    launches = [
        launch_of(NodePlan(Role.MASTER, "a", Attachment()), ControllerSettings(args=args), WorkerSettings())
        for args in ((), ("--single",))
    ]
    assert [(launch.is_joinable, launch.runs_pods) for launch in launches] == [(True, True), (False, True)]


def test_the_k0s_config_setting_is_merged_into_k0s_yaml_key_by_key() -> None:
    config = {"spec": {"api": {"port": 6444, "sans": ["only.example"]}, "network": {"kuberouter": {"mtu": 1400}}}}
    plan = NodePlan(Role.MASTER, "a", Attachment(node_ip="10.1.0.7"))
    launch = launch_of(plan, ControllerSettings(config=config), WorkerSettings())
    assert launch.configuration
    spec = yaml.safe_load(launch.configuration.content)["spec"]
    assert spec["api"] == {"address": "10.1.0.7", "port": 6444, "sans": ["only.example"]}
    assert spec["network"]["kuberouter"] == {"metricsPort": 9090, "mtu": 1400}


def test_text_that_go_would_read_as_a_number_or_a_boolean_has_quotes_in_k0s_yaml() -> None:
    texts = ("12e34", "089", "0o17", "y")
    given = {"spec": {"api": {"extraArgs": {f"flag-{each}": each for each in texts}}}}
    text = cluster_config(NodePlan(Role.MASTER, "node", Attachment(node_ip="10.1.0.2")), given)
    assert all(f"flag-{each}: '{each}'\n" in text for each in texts)


def test_y_and_n_are_booleans_in_k0s_yaml() -> None:
    given = {"spec": {"telemetry": {"enabled": "n"}, "featureGates": [{"name": "Example", "enabled": "Y"}]}}
    text = cluster_config(NodePlan(Role.MASTER, "node", Attachment(node_ip="10.1.0.2")), given)
    spec = as_go_reads(load_verbatim(text))["spec"]
    assert (spec["telemetry"], spec["featureGates"]) == ({"enabled": False}, [{"name": "Example", "enabled": True}])


def test_the_repr_of_the_settings_hides_the_k0s_config_value() -> None:
    settings = ControllerSettings.checked({"config": {"spec": {"password": "hidden"}}})
    assert settings.config == {"spec": {"password": "hidden"}}
    assert "hidden" not in repr(settings)


def test_the_cluster_wide_parts_of_k0s_yaml_are_equal_on_all_masters(make_token: Make) -> None:
    join = Join("https://10.1.0.1:6443", SecretStr(make_token("controller-bootstrap", "https://10.1.0.1:9443")))
    specs = []
    for plan in (
        NodePlan(Role.CLUSTER_INIT, "a", Attachment(node_ip="10.1.0.1")),
        NodePlan(Role.HA, "b", Attachment(node_ip="10.1.0.2"), join=join),
    ):
        launch = launch_of(plan, ControllerSettings(), WorkerSettings())
        assert launch.configuration
        specs.append(yaml.safe_load(launch.configuration.content)["spec"])
    shared = [{key: spec[key] for key in spec if key not in ("api", "storage")} for spec in specs]
    assert shared[0] == shared[1]
