"""`kairos get-kubeconfig --merge` updates kubectl's config file atomically."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import yaml
from click.testing import CliRunner, Result
from kairos_deploy import kubectl_access

from kairos_app.api.client import NotFoundError
from kairos_app.api.clusters import Cluster
from kairos_app.cli.kubeconfig import default_file, get_kubeconfig, kubectl_follows_masters
from kairos_app.cli.kubectl.exec_entry import with_users_exec_entry
from kairos_app.cli.kubectl.sudo_user import SudoUser
from kairos_app.cli.progress import Progress
from kairos_app.kubeconfig.api_servers import balancer_port
from kairos_app.kubeconfig.errors import NOT_SHARED_YET
from kairos_core.errors import ConfigError, ControlError
from kairos_core.system import is_root
from kairos_testing.agents import Network
from kairos_testing.served import ServedNode, served_node

KUBECONFIG = """\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: Q0E=
    server: https://10.1.0.7:6443
  name: kairos
contexts:
- context:
    cluster: kairos
    user: kairos
  name: kairos
current-context: kairos
kind: Config
preferences: {}
users:
- name: kairos
  user:
    client-certificate-data: Q0VSVA==
    client-key-data: S0VZ
"""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[ServedNode]:
    with served_node(tmp_path) as node:
        node.control.config = KUBECONFIG
        yield node


def get(agent: ServedNode, *arguments: str) -> Result:
    return CliRunner().invoke(get_kubeconfig, [*arguments, "--api", agent.unix])


def refused(agent: ServedNode, file: Path) -> str:
    result = get(agent, "--merge", "--file", str(file))
    assert isinstance(result.exception, ConfigError), result.output
    return str(result.exception)


@pytest.fixture
def users_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The home directory of a user who has run the command with sudo."""
    if not is_root():
        pytest.skip("only root can give a file to another user")
    home = tmp_path / "pi"
    home.mkdir()
    os.chown(home, 4242, 4243)
    monkeypatch.setattr("pwd.getpwuid", lambda _: SimpleNamespace(pw_dir=str(home), pw_gid=4243))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path / "root"))
    monkeypatch.setenv("SUDO_UID", "4242")
    monkeypatch.setenv("SUDO_COMMAND", "/usr/local/bin/kairos get-kubeconfig --merge")
    return home


@pytest.mark.parametrize("has_roots_file", [False, True])
def test_under_sudo_the_merged_file_is_the_callers(agent: ServedNode, users_home: Path, has_roots_file: bool) -> None:
    file = users_home / ".kube/config"
    if has_roots_file:
        file.parent.mkdir()
        file.write_text(KUBECONFIG)
    assert get(agent, "--merge").exit_code == 0
    assert [(each.stat().st_uid, each.stat().st_gid) for each in (file, file.parent)] == [(4242, 4243)] * 2
    assert file.stat().st_mode & 0o777 == 0o600


def test_under_sudo_a_file_outside_the_callers_home_stays_roots(agent: ServedNode, users_home: Path, tmp_path) -> None:
    (users_home / ".kube").symlink_to(tmp_path)
    assert get(agent, "--merge").exit_code == 0
    assert (tmp_path / "config").stat().st_uid == 0


def test_a_root_shell_from_sudo_keeps_roots_file(users_home: Path, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("SUDO_COMMAND", "/bin/bash")
    assert default_file() == tmp_path / "root/.kube/config"


def test_under_sudo_a_laptops_kubeconfig_starts_the_callers_own_bridge(users_home: Path, monkeypatch) -> None:
    file = users_home / "kairos.yaml"
    file.write_text(Network.new(1).cloud_config())
    monkeypatch.setattr("kairos_app.cli.kubectl.exec_entry.cluster_of", lambda _: Cluster("kairos", file))
    status = {"me": {"kind": "operator"}, "cluster_id": "kairos-1"}
    merged = yaml.safe_load(with_users_exec_entry(KUBECONFIG, status, SudoUser.find()))
    assert merged["clusters"][0]["cluster"]["server"] == f"https://127.0.0.1:{balancer_port('kairos-1')}"
    assert merged["users"][0]["user"]["exec"]["args"][-2:] == ["credential", "--cluster=kairos"]
    in_the_lan = KUBECONFIG.replace("10.1.0.7", "192.168.1.7")
    assert with_users_exec_entry(in_the_lan, status, SudoUser.find()) == in_the_lan


def test_the_merge_option_adds_the_cluster_to_the_kubectl_config_file(agent: ServedNode, tmp_path: Path) -> None:
    real, link = tmp_path / "dotfiles" / "config", tmp_path / "config"
    link.symlink_to(real)
    result = get(agent, "--merge", "--file", str(link))
    assert (result.stdout, "context 'kairos'" in result.stderr) == ("", True)
    assert link.is_symlink()
    assert real.stat().st_mode & 0o777 == 0o600
    assert get(agent, "--merge", "--file", str(link), "--context", "second").exit_code == 0
    assert yaml.safe_load(real.read_text())["current-context"] == "second"
    assert [each["name"] for each in yaml.safe_load(real.read_text())["contexts"]] == ["kairos", "second"]
    names = sorted(each.name for each in real.parent.iterdir())
    assert names == [".config.before-kairos", "config"], "no lock or temporary file remains"


def test_get_kubeconfig_suggests_the_direct_flag_if_the_server_is_the_local_load_balancer(agent: ServedNode) -> None:
    agent.control.config = KUBECONFIG.replace("10.1.0.7:6443", "127.0.0.1:61234")
    agent.control.direct_config = KUBECONFIG
    local, direct = get(agent), get(agent, "--direct")
    assert (local.stdout, "--direct" in local.stderr) == (agent.control.config, True)
    assert (direct.stdout, direct.stderr) == (KUBECONFIG, "")


def test_a_failed_merge_leaves_the_existing_kubeconfig_file_unchanged(agent: ServedNode, tmp_path: Path) -> None:
    file = tmp_path / "config"
    file.write_text("my notes")
    assert "is not a kubeconfig" in refused(agent, file)
    file.write_bytes(b"a: \xff")
    assert "is not UTF-8 text" in refused(agent, file)
    assert file.read_bytes() == b"a: \xff"
    file.with_name("config.lock").touch()
    assert "another process is changing" in refused(agent, file)
    assert file.with_name("config.lock").exists(), "another process's lock must not be removed"
    assert "cannot merge the kubeconfig into" in refused(agent, Path("/proc/version/config"))


def test_the_kubeconfig_environment_variable_selects_the_default_file(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/one:{tmp_path}/two")
    assert default_file() == tmp_path / "one"
    monkeypatch.setenv("KUBECONFIG", "")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert default_file() == tmp_path / ".kube" / "config"


def test_the_context_option_requires_the_merge_option(agent: ServedNode) -> None:
    result = get(agent, "--context", "x")
    assert (result.exit_code, "require --merge" in result.stderr) == (2, True)


def test_the_wait_option_shows_progress_until_the_kubeconfig_exists(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent.control.config = None
    monkeypatch.setattr("kairos_app.cli.progress.QUIET_TIME", 0)
    monkeypatch.setattr(Progress, "pause", lambda _: setattr(agent.control, "config", KUBECONFIG))
    result = get(agent, "--timeout", "5m")
    assert (result.stdout, result.stderr.startswith("Waiting for the kubeconfig: ")) == (KUBECONFIG, True)


def test_a_bridge_that_has_just_reached_the_cluster_waits_for_the_masters_answer(agent, monkeypatch) -> None:
    answers = Mock(side_effect=[ControlError(NOT_SHARED_YET), ControlError(NOT_SHARED_YET), KUBECONFIG])
    monkeypatch.setattr(agent.control, "kubeconfig", answers)
    assert (get(agent).stdout, answers.call_count) == (KUBECONFIG, 3)


def test_the_wait_option_fails_with_the_reason_when_the_time_is_over(agent: ServedNode) -> None:
    agent.control.config = None
    assert isinstance(get(agent, "--timeout", "0.1s").exception, NotFoundError)


def test_a_merge_keeps_the_previous_file_whatever_its_size_and_encoding(agent: ServedNode, tmp_path: Path) -> None:
    file, previous = tmp_path / "config", tmp_path / ".config.before-kairos"
    content = f"# mine\nusers: [{{name: me, user: {{token: {'x' * 300_000}}}}}]\n".encode("utf-16")
    file.write_bytes(content)
    for _ in range(2):
        assert get(agent, "--merge", "--file", str(file)).exit_code == 0
    assert [each["name"] for each in yaml.safe_load(file.read_text())["users"]] == ["me", "kairos"]
    assert (previous.read_bytes(), previous.stat().st_mode & 0o777) == (content, 0o600)


def test_a_merge_hides_no_entry_of_another_file_that_kubectl_reads(
    agent: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/one:{tmp_path}/two")
    (tmp_path / "two").write_text("users: [{name: kairos, user: {token: mine}}]")
    assert "another user called 'kairos'" in refused(agent, tmp_path / "one")
    assert get(agent, "--merge", "--context", "edge").exit_code == 0
    (tmp_path / "two").write_text("contexts: [{name: shop, context: {cluster: edge, user: edge, namespace: shop}}]")
    assert get(agent, "--merge", "--context", "edge").exit_code == 0


def test_what_an_agent_passes_on_from_the_master_is_dropped(agent: ServedNode, tmp_path: Path) -> None:
    text = KUBECONFIG + "    exec: {command: /bin/true}\n    tokenFile: operator.key\n- {name: me, user: {token: x}}\n"
    agent.control.config = agent.control.direct_config = text
    assert get(agent).stdout == get(agent, "--direct").stdout == KUBECONFIG
    assert yaml.safe_load(get(agent, "--json").stdout) == yaml.safe_load(KUBECONFIG)
    assert get(agent, "--merge", "--file", str(tmp_path / "config")).exit_code == 0
    assert yaml.safe_load((tmp_path / "config").read_text())["users"] == yaml.safe_load(KUBECONFIG)["users"]


def test_the_names_in_a_masters_kubeconfig_replace_no_entry(agent: ServedNode, tmp_path: Path) -> None:
    file, theirs = tmp_path / "config", KUBECONFIG.replace("kairos", "work")
    file.write_text(theirs.replace("S0VZ", "TUlORQ=="))
    agent.control.config = theirs
    assert get(agent, "--merge", "--file", str(file)).exit_code == 0
    keys = {each["name"]: each["user"]["client-key-data"] for each in yaml.safe_load(file.read_text())["users"]}
    assert keys == {"work": "TUlORQ==", "kairos": "S0VZ"}


def test_a_kubeconfig_without_a_certificate_is_neither_printed_nor_merged(agent: ServedNode, tmp_path: Path) -> None:
    agent.control.config = KUBECONFIG.partition("    client-")[0] + "    exec: {command: /bin/true}\n"
    for result in (get(agent), get(agent, "--merge", "--file", str(tmp_path / "config"))):
        assert (result.stdout, "accepts only embedded certificates" in str(result.exception)) == ("", True)
    assert not (tmp_path / "config").exists()


def test_a_merge_with_json_gives_programs_the_result_or_the_reason(agent: ServedNode, tmp_path: Path) -> None:
    file = tmp_path / "config"

    def merge() -> dict:
        return json.loads(get(agent, "--merge", "--json", "--file", str(file)).stdout)

    assert merge() == {"file": str(file), "context": "kairos"}
    file.write_text("clusters: [{name: kairos, cluster: {server: 'https://other.example'}}]")
    assert merge()["error"]["code"] == "name_taken"
    file.write_text("my notes")
    assert merge()["error"]["code"] == "unusable_file"
    file.with_name("config.lock").touch()
    assert merge()["error"]["code"] == "not_merged"


def test_deploy_merges_under_another_name_if_necessary_and_gives_up_on_an_invalid_file(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def status() -> dict[str, str]:
        return {"network_id": "kairos"}

    def merge():
        bridge = SimpleNamespace(api=agent.unix, status=status)
        return asyncio.run(kubectl_access._retry(lambda: kubectl_access._merge(bridge, "kairos-0123456789ab")))

    file = tmp_path / "config"
    monkeypatch.setenv("KUBECONFIG", str(file))
    file.write_text("clusters: [{name: kairos, cluster: {server: 'https://other.example'}}]")
    assert merge() == {"file": str(file), "context": "kairos-0123456789ab"}
    file.write_text(file.read_text().replace("current-context: kairos-0123456789ab", "current-context: work"))
    assert merge()["is_current"] is False  # as when a machine is added
    assert "current-context: work" in file.read_text()
    file.write_text("my notes")
    with pytest.raises(kubectl_access._UnusableFileError, match="is not a kubeconfig"):
        merge()


@pytest.mark.parametrize(
    ("text", "follows"),
    [
        (KUBECONFIG.replace("10.1.0.7", "127.0.0.1"), True),
        (KUBECONFIG, False),
        (KUBECONFIG.replace("10.1.0.7", "127.0.0.1").replace("name: kairos", "name: other"), False),
        ("", False),
        ("clusters: [", False),
    ],
    ids=["local", "direct", "another cluster", "empty", "damaged"],
)
def test_only_a_kubeconfig_for_the_local_balancer_follows_the_masters(monkeypatch, tmp_path, text, follows) -> None:
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    assert not kubectl_follows_masters("kairos")
    (tmp_path / "config").write_text(text)
    assert kubectl_follows_masters("kairos") is follows
