from __future__ import annotations

from dataclasses import replace

import pytest
from kairos_engine_k3s.launch import HOME, Launch, launch_of
from kairos_engine_k3s.settings import AgentSettings, ServerSettings

from kairos_core import Attachment, EngineError, Join, Manifest, NodePlan, Role, SecretStr
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.definition import Home, Service


@pytest.mark.parametrize(
    ("role", "reason"),
    [
        (Role.NONE, "runs no Kubernetes"),
        (Role.WORKER, "Wait for a master"),
        (Role.HA, "Wait for a master"),
    ],
)
def test_an_invalid_kubernetes_configuration_is_refused_with_the_reason(role: Role, reason: str) -> None:
    with pytest.raises(EngineError, match=reason):
        launch_of(NodePlan(role, "a", Attachment()), ServerSettings(), AgentSettings())


def test_a_manually_configured_worker_joins_the_configured_server() -> None:
    agent = AgentSettings.checked({"env": {"K3S_URL": "https://10.0.0.1:6443", "K3S_TOKEN": "t"}})
    launch = launch_of(NodePlan(Role.WORKER, "a", Attachment()), ServerSettings(), agent)
    assert launch.environment["K3S_URL"].get_secret_value() == "https://10.0.0.1:6443"
    with pytest.raises(EngineError, match="set K3S_TOKEN"):
        launch_of(
            NodePlan(Role.WORKER, "a", Attachment()),
            ServerSettings(),
            AgentSettings.checked({"env": {"K3S_URL": "https://10.0.0.1:6443"}}),
        )


def test_an_additional_master_with_an_external_database_needs_the_token() -> None:
    plan = NodePlan(Role.HA, "a", Attachment(), datastore=SecretStr("etcd"))
    with pytest.raises(EngineError, match="needs the cluster's token"):
        launch_of(plan, ServerSettings(), AgentSettings())


def test_all_masters_with_an_external_database_get_the_same_form_of_the_token() -> None:
    def token_for(role: Role, **given: object) -> str:
        plan = NodePlan(role, "a", Attachment(), datastore=SecretStr("postgres://db/k3s"), **given)
        return launch_of(plan, ServerSettings(), AgentSettings()).environment["K3S_TOKEN"].get_secret_value()

    full = f"K10{'a' * 64}::server:password"
    join = Join("https://10.1.0.2:6443", SecretStr(full))
    assert token_for(Role.CLUSTER_INIT, cluster_token=SecretStr("password")) == "password"
    assert token_for(Role.CLUSTER_INIT, cluster_token=SecretStr(full), rejoin=join.server) == "password"
    assert token_for(Role.HA, join=join) == "password"
    assert token_for(Role.WORKER, join=join) == full


@pytest.mark.parametrize("name", ["../../etc/passwd.yaml", "script.sh", "a/b.yaml"])
def test_a_manifest_name_cannot_escape_the_manifest_directory(name: str) -> None:
    plan = NodePlan(Role.MASTER, "a", Attachment(manifests=(Manifest(name, ""),)))
    with pytest.raises(EngineError, match="not a valid manifest name"):
        launch_of(plan, ServerSettings(), AgentSettings())


def test_k3s_servers_and_agents_run_as_separate_services() -> None:
    join = Join("https://10.1.0.2:6443", SecretStr("t"))
    server, agent = (
        launch_of(NodePlan(role, "a", Attachment(), join=join), ServerSettings(), AgentSettings())
        for role in (Role.HA, Role.WORKER)
    )
    assert server.definition == Service(
        "k3s", server.arguments, server.environment,
        title="Lightweight Kubernetes (server)", documentation="https://k3s.io", block="k3s", notifies=True,
        guard=("/var/lib/kairos/engine_k3s/has-data", "/var/lib/rancher/k3s/server/db"),
        backdated="/var/lib/rancher/k3s/server/cred/passwd", needs_home=True, login_prefix="CONTAINERD_",
    )  # fmt: skip
    assert agent.definition == Service(
        "k3s-agent", agent.arguments, agent.environment,
        title="Lightweight Kubernetes (agent)", documentation="https://k3s.io", block="k3s-agent", notifies=False,
        needs_home=True,
    )  # fmt: skip


def test_the_state_and_settings_paths_match_earlier_releases() -> None:
    assert Home("/var/lib/kairos/engine_k3s", "/etc/rancher/k3s") == HOME


def test_leader_election_flags_added_by_kairos_do_not_cause_a_k3s_restart() -> None:
    plan = NodePlan(Role.CLUSTER_INIT, "a", Attachment(node_ip="10.1.0.1"), cluster_token=SecretStr("t"))
    launch = launch_of(plan, ServerSettings(), AgentSettings())
    assert "--kube-controller-manager-arg=leader-elect-lease-duration=12s" in launch.arguments
    assert "leader-elect" not in " ".join(launch.lasting.arguments)
    theirs = "--kube-controller-manager-arg=leader-elect-renew-deadline=40s"
    launch = launch_of(plan, ServerSettings(args=(theirs,)), AgentSettings())
    for arguments in (launch.arguments, launch.lasting.arguments):
        assert [each for each in arguments if "leader-elect" in each] == [theirs]


def test_setting_a_rejoin_address_does_not_restart_the_first_master() -> None:
    first = NodePlan(Role.CLUSTER_INIT, "a", Attachment(node_ip="10.1.0.1"), cluster_token=SecretStr("t"))
    alone, safe, elsewhere = (
        launch_of(replace(first, rejoin=server), ServerSettings(), AgentSettings())
        for server in (None, "https://10.1.0.2:6443", "https://10.1.0.3:6443")
    )
    assert alone.arguments[-1] == "--cluster-init"
    assert safe.arguments[-1] == "--server=https://10.1.0.2:6443"
    assert "--cluster-init" not in safe.arguments
    assert alone.lasting == safe.lasting == elsewhere.lasting
    sqlite = launch_of(replace(first, role=Role.MASTER), ServerSettings(), AgentSettings())
    assert sqlite.lasting != alone.lasting, "a move from SQLite to etcd needs a restart"
    joins = Join("https://10.1.0.2:6443", SecretStr("t"))
    joined = launch_of(replace(first, role=Role.HA, join=joins), ServerSettings(), AgentSettings())
    assert joined.lasting != safe.lasting, "another role needs a restart"


def test_file_paths_follow_the_configured_directories() -> None:
    settings = ServerSettings.checked(
        {"args": ("-d /srv/k3s", "-o=/root/admin.yaml"), "env": {"K3S_DATA_DIR": "/not/this"}}
    )
    agent = AgentSettings.checked({"env": {"K3S_DATA_DIR": "/mnt/k3s"}, "args": ("--kubelet-arg healthz-port=10300",)})
    manifests = Attachment(manifests=(Manifest("vip.yaml", ""),))
    launch = launch_of(NodePlan(Role.MASTER, "a", manifests), settings, agent)
    assert launch.data_directory == "/srv/k3s"
    assert launch.kubeconfig == "/root/admin.yaml"
    assert launch.manifests[0].path == "/srv/k3s/server/manifests/vip.yaml"
    join = Join("https://10.1.0.2:6443", SecretStr("t"))
    launch = launch_of(NodePlan(Role.WORKER, "a", manifests, join=join), settings, agent)
    assert (launch.data_directory, launch.health_port, launch.manifests) == ("/mnt/k3s", 10300, ())


@pytest.mark.parametrize(
    ("arguments", "port"),
    [
        ((), 6443),
        (("--https-listen-port=7443",), 7443),
        (("--https-listen-port 7443", "--supervisor-port=9345"), 9345),
    ],
)
def test_the_join_port_follows_the_k3s_port_flags(arguments: tuple[str, ...], port: int) -> None:
    plan = NodePlan(Role.MASTER, "a", Attachment())
    assert launch_of(plan, ServerSettings(args=arguments), AgentSettings()).port == port


def test_recreating_the_network_interface_restarts_k3s() -> None:
    plan = NodePlan(Role.MASTER, "a", Attachment("kairos0", "10.1.0.1", made="b00t.3"))
    one, same, other = (
        launch_of(replace(plan, attachment=replace(plan.attachment, made=made)), ServerSettings(), AgentSettings())
        for made in ("b00t.3", "b00t.3", "b00t.4")
    )
    assert one.lasting == same.lasting != other.lasting
    assert one.arguments == other.arguments


@pytest.mark.parametrize("name", ["a", "Edge-1.example", "1", "x" * 253])
def test_valid_node_names_are_accepted_in_upper_or_lower_case(name: str) -> None:
    assert launch_of(NodePlan(Role.MASTER, name, Attachment()), ServerSettings(), AgentSettings())


@pytest.mark.parametrize("name", ["my_host", "-a", "a.", "a..b", "größe", "x" * 254])
def test_an_invalid_node_name_is_rejected_before_k3s_starts(name: str) -> None:
    plan = NodePlan(Role.MASTER, name, Attachment())
    with pytest.raises(EngineError, match="Give the machine another host name"):
        launch_of(plan, ServerSettings(), AgentSettings())
    assert launch_of(plan, ServerSettings(args=("--node-name=another",)), AgentSettings())


def test_the_log_hides_the_join_token_but_not_the_server_address() -> None:
    plan = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.1.0.2:6443", SecretStr("hush")))
    assert launch_of(plan, ServerSettings(), AgentSettings()).secrets == ["hush"]


def test_an_s3_session_token_is_moved_to_an_environment_variable() -> None:
    server = ServerSettings.checked({"args": ["--etcd-s3-session-token=hush"]})
    launch = launch_of(NodePlan(Role.MASTER, "a", Attachment()), server, AgentSettings())
    assert launch.environment["AWS_SESSION_TOKEN"].get_secret_value() == "hush"
    assert "hush" not in str(launch.arguments)


def test_the_cluster_cidrs_and_domain_bypass_the_http_proxy() -> None:
    server = ServerSettings(args=("--cluster-cidr=198.18.0.0/16", "--cluster-domain=own.example"))
    plan = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.0.0.1:6443", SecretStr("t")))
    assert launch_of(plan, server, AgentSettings()).definition.no_proxy == ("198.18.0.0/16", ".own.example")
    assert launch_of(plan, server, AgentSettings(replace_env=True)).definition.no_proxy is None


@pytest.mark.parametrize(
    ("role", "args", "configured", "advertised"),
    [
        (Role.MASTER, (), (), []),
        (Role.MASTER, ("--node-external-ip=192.168.1.5",), (), ["10.1.0.2"]),
        (Role.MASTER, (), (Argument("node-external-ip", "192.168.1.5"),), ["10.1.0.2"]),
        (Role.MASTER, ("--node-external-ip=192.168.1.5", "--node-ip=fd00::2,10.1.0.3"), (), ["fd00::2"]),
        (Role.MASTER, ("--node-external-ip=192.168.1.5", "--advertise-address=10.9.9.9"), (), ["10.9.9.9"]),
        (Role.MASTER, ("--node-external-ip=192.168.1.5",), (Argument("advertise-address", "10.9.9.9"),), []),
        (Role.WORKER, ("--node-external-ip=192.168.1.5",), (), []),
    ],
)
def test_a_master_with_an_external_address_advertises_its_node_address(
    role: Role, args: tuple[str, ...], configured: tuple[Argument, ...], advertised: list[str]
) -> None:
    join = Join("https://10.1.0.1:6443", SecretStr("t")) if role is Role.WORKER else None
    plan = NodePlan(role, "a", Attachment(node_ip="10.1.0.2"), join=join, cluster_token=SecretStr("t"))
    launch = launch_of(plan, ServerSettings(args=args), AgentSettings(args=args), configured)
    assert [text.partition("=")[2] for text in launch.arguments if "advertise" in text] == advertised


def test_backdating_the_passwords_is_no_reason_to_restart_k3s() -> None:
    plan = NodePlan(Role.MASTER, "a", Attachment(), cluster_token=SecretStr("t"))
    launch = launch_of(plan, ServerSettings(args=("--data-dir=/srv",)), AgentSettings())
    assert (launch.definition.backdated, launch.lasting.commands_before_start) == ("/srv/server/cred/passwd", ())


def test_the_service_gets_a_flag_by_the_name_that_it_has_in_the_config_file() -> None:
    launch = Launch("k3s", ("server", "--data-dir=/srv/k3s", "--log=/k3s.log"), {}, config_keys=frozenset({"d", "log"}))
    assert launch.definition.arguments == ("server", "-d=/srv/k3s", "--log=/k3s.log")
    assert launch.data_directory == "/srv/k3s"
