"""Only root can enter k3s' directories `agent` and `server`, whoever has created them."""

import stat
from dataclasses import replace

import pytest
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_k3s.launch import DATA_DIRECTORY

from kairos_core import Attachment, EngineError, Join, Manifest, NodePlan, Role, SecretStr
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.machines import begun
from kairos_testing.supervisors import FakeSupervisor

MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="127.0.0.1"), cluster_token=SecretStr("the-token"))
WORKER = NodePlan(Role.WORKER, "b", MASTER.attachment, join=Join("https://127.0.0.1:6443", SecretStr("t")))


@pytest.fixture
def data(tmp_path):
    """The data directory of a machine that has k3s."""
    install_fake_k3s(tmp_path / "usr/local/bin", root=tmp_path)
    return tmp_path / DATA_DIRECTORY.lstrip("/")


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def make_public(path):
    path.mkdir(parents=True, exist_ok=True)
    path.chmod(0o755)


async def test_manifests_are_written_into_private_directories(data, tmp_path):
    manifests = (Manifest("deployed.yaml", "{}"), Manifest("static.yaml", "{}", static_pod=True))
    plan = replace(MASTER, attachment=replace(MASTER.attachment, manifests=manifests))
    await K3sEngine(root=tmp_path, supervisor=FakeSupervisor()).apply(plan)
    assert (data / "agent/pod-manifests/static.yaml").exists()
    assert mode_of(data / "agent") == mode_of(data / "server") == 0o700


async def test_a_workers_images_in_another_data_directory_leave_it_private(data, tmp_path, monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    (tmp_path / "stick").mkdir()
    (tmp_path / "stick/k3s-airgap-images-amd64.tar").write_bytes(b"images")
    server = ServerSettings.checked({"install": {"source": tmp_path / "stick"}})
    agent = AgentSettings(args=("--data-dir=/srv/k3s",))
    await K3sEngine(server, agent, root=tmp_path, supervisor=FakeSupervisor()).apply(WORKER)
    assert (tmp_path / "srv/k3s/agent/images/k3s-airgap-images-amd64.tar").exists()
    assert mode_of(tmp_path / "srv/k3s/agent") == 0o700
    assert not (tmp_path / "srv/k3s/server").exists()


@pytest.mark.parametrize("name", ["agent", "server", "server.until-20260101-000000"])
async def test_a_running_machine_is_repaired_without_a_restart(data, tmp_path, name):
    await K3sEngine(root=tmp_path, supervisor=FakeSupervisor()).apply(MASTER)
    make_public(data / name)
    supervisor = FakeSupervisor()
    await K3sEngine(root=tmp_path, supervisor=supervisor).apply(MASTER)
    assert mode_of(data / name) == 0o700
    assert supervisor.orders() == ["start k3s"]


async def test_a_directory_on_another_disk_is_repaired_even_if_the_plan_then_fails(data, tmp_path):
    await K3sEngine(root=tmp_path, supervisor=FakeSupervisor()).apply(MASTER)
    (data / "agent").rename(tmp_path / "disk")
    (data / "agent").symlink_to(tmp_path / "disk")
    make_public(tmp_path / "disk")
    (data / "server/token").write_text("the-token")  # and no datastore
    with pytest.raises(EngineError, match="is gone"):
        await K3sEngine(root=tmp_path, supervisor=FakeSupervisor()).apply(MASTER)
    assert mode_of(tmp_path / "disk") == 0o700


async def test_the_login_of_a_registry_is_not_exposed_by_a_template_for_containerd(machine):
    node = machine("a")
    agent = node.root / DATA_DIRECTORY.lstrip("/") / "agent"
    make_public(agent)
    make_public(agent / "etc/containerd")
    registries = node.root / "etc/rancher/k3s/registries.yaml"
    registries.parent.mkdir(parents=True, exist_ok=True)
    registries.write_text("configs: {registry.example: {auth: {username: ann, password: hunter2}}}")
    await begun(node)
    assert "hunter2" in (agent / "etc/containerd/config.toml").read_text()
    assert mode_of(agent) == 0o700
