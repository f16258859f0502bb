"""An upgrade refuses a flag that the new k3s no longer has, wherever it is set."""

from pathlib import Path

import pytest
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_k3s.binary import PROGRAM
from kairos_engine_k3s.configuration import USUAL
from kairos_engine_k3s.launch import HOME

from kairos_core import Attachment, EngineError, Join, NodePlan, Role, SecretStr, Upgrader
from kairos_sdk.service.definition import File, Service
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

OLD = "v1.38.0+k3s1"
NEW = "v1.39.0+k3s1"
MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="127.0.0.1"), cluster_token=SecretStr("the-token"))
WORKER = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://127.0.0.1:6443", SecretStr("the-token")))


class WithVariables(FakeSupervisor):
    """Also writes the file of variables, as each real supervisor does."""

    def files(self, service: Service, program: str) -> tuple[File, ...]:
        return *super().files(service, program), self.environment_file(service, f"/etc/units/{service.name}.env")


def program(version: str, *lacks: str) -> str:
    """Return a script that answers like a k3s without some flags, and keeps its arguments beside itself."""
    refusals = "".join(f'--{name}=*) echo "flag provided but not defined: -{name}"; exit 1;; ' for name in lacks)
    return (
        f'#!/bin/sh\necho "$*" >>"$0.calls"\nfor word; do case $word in {refusals}esac; done\n'
        f"echo 'k3s version {version} (1a2b3c4d)'\n"
    )


async def installed(root: Path, plan: NodePlan, settings: dict, files: dict[str, str]) -> Upgrader:
    """Install k3s, and return the upgrader of a later process."""
    disk = Disk(HOME, root)
    disk.write(File(PROGRAM, program(OLD, "misspelt"), 0o755))
    for name, text in files.items():
        disk.write(File(name, text.replace("ROOT", str(root))))
    server = ServerSettings.checked(settings if plan is MASTER else {})
    agent = AgentSettings.checked(settings if plan is WORKER else {})
    await K3sEngine(server, agent, root=root, supervisor=WithVariables()).apply(plan)
    return K3sEngine(root=root).upgrader()


async def stage(upgrader: Upgrader, root: Path, *lacks: str, version: str = NEW) -> None:
    (root / "new").write_text(program(version, "misspelt", *lacks))
    await upgrader.stage(version, {"k3s": root / "new"})


@pytest.mark.parametrize(
    ("plan", "settings", "files", "words"),
    [
        (MASTER, {"args": ["--selinux"]}, {}, "--selinux in k3s.args"),
        (WORKER, {"args": ["--selinux=false"]}, {}, "--selinux in k3s-agent.args"),
        (WORKER, {"env": {"K3S_SELINUX": "true"}}, {}, "--selinux in the variable K3S_SELINUX"),
        (MASTER, {}, {USUAL: "selinux: true"}, f"--selinux in {USUAL},"),
        (WORKER, {}, {f"{USUAL}.d/a.yaml": "selinux: true"}, f"--selinux in {USUAL}.d/a.yaml"),
        (MASTER, {"args": ["-c /etc/own.yaml"]}, {"/etc/own.yaml": "selinux: true"}, "--selinux in /etc/own.yaml"),
        (MASTER, {"args": ["--selinux", "--rootless"]}, {}, "--selinux in k3s.args and --rootless in k3s.args"),
    ],
)
async def test_a_flag_that_the_new_binary_lacks_is_refused(tmp_path, plan, settings, files, words) -> None:
    upgrader = await installed(tmp_path, plan, settings, files)
    with pytest.raises(EngineError, match="no longer supports") as refusal:
        await stage(upgrader, tmp_path, "selinux", "rootless")
    assert words in str(refusal.value)
    assert await upgrader.installed() == OLD


@pytest.mark.parametrize(("settings", "files"), [({"args": ["--docker"]}, {}), ({}, {USUAL: "docker: true"})])
async def test_an_announced_removal_is_refused_although_the_binary_accepts_the_flag(tmp_path, settings, files) -> None:
    upgrader = await installed(tmp_path, MASTER, settings, files)
    await stage(upgrader, tmp_path, version="v1.38.1+k3s1")
    with pytest.raises(EngineError, match=r"--docker in.*--container-runtime-endpoint"):
        await stage(upgrader, tmp_path)


async def test_settings_without_an_effect_do_not_stop_an_upgrade(tmp_path: Path) -> None:
    upgrader = await installed(tmp_path, MASTER, {"args": ["--docker=false"]}, {USUAL: "misspelt: true"})
    await stage(upgrader, tmp_path)
    await upgrader.switch(NEW)
    assert await upgrader.installed() == NEW


async def test_the_older_k3s_of_a_restore_may_lack_a_flag(tmp_path: Path) -> None:
    upgrader = await installed(tmp_path, MASTER, {"args": ["--selinux"]}, {})
    await stage(upgrader, tmp_path, "selinux", version="v1.37.3+k3s1")
    await upgrader.switch("v1.37.3+k3s1")
    assert await upgrader.installed() == "v1.37.3+k3s1"


async def test_k3s_is_asked_without_the_values_and_only_for_its_help(tmp_path: Path) -> None:
    upgrader = await installed(tmp_path, MASTER, {}, {USUAL: "etcd-s3-secret-key: hunter2"})
    await stage(upgrader, tmp_path)
    [calls] = tmp_path.glob(f"usr/local/bin/.kairos-k3s/{NEW}/k3s.calls")
    [question] = [line for line in calls.read_text().splitlines() if line != "--version"]
    assert "--etcd-s3-secret-key=0" in question
    assert question.endswith("--help")
    assert "hunter2" not in question
