"""The reasons that `kairos plan` gives for flags that are not in the section of a machine's role."""

from dataclasses import replace

import pytest
from kairos_engine_k3s import K3sEngine, ServerSettings, preview
from kairos_engine_k3s.binary import PROGRAM
from kairos_engine_k3s.configuration import USUAL
from kairos_engine_k3s.launch import HOME, launch_of
from kairos_engine_k3s.settings import AgentSettings

from kairos_core import Attachment, Join, NodePlan, Role, SecretStr
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="10.1.0.7"), cluster_token=SecretStr("the-cluster-token"))
WORKER = replace(MASTER, role=Role.WORKER, cluster_token=None, join=Join("https://10.1.0.2:6443", SecretStr("secret")))


def engine(root, *arguments):
    Disk(HOME, root).write(File(PROGRAM, '#!/bin/sh\necho "k3s version v1.36.3+k3s1 (866d743e)"\n', 0o755))
    return K3sEngine(ServerSettings(args=arguments), root=root, supervisor=FakeSupervisor())


def reasons(k3s, plan):
    return {step.text: step.why for step in k3s.preview(plan).steps}


@pytest.mark.parametrize("flag", ["--data-dir=/ssd", "--selinux", "--kubelet-arg=root-dir=/ssd", "--node-ip=10.9.0.1"])
async def test_a_flag_for_the_hardware_names_the_section_that_it_comes_from(tmp_path, flag):
    await engine(tmp_path, flag).apply(MASTER)
    assert reasons(engine(tmp_path, flag), WORKER)[flag].startswith("from the section k3s: ")


def test_the_ports_do_not_depend_on_the_explanations(tmp_path, monkeypatch):
    monkeypatch.delattr(preview, "steps_of")
    assert "6443/tcp" in engine(tmp_path).inbound(MASTER).ports


@pytest.mark.parametrize(
    ("arguments", "configuration", "is_added"),
    [
        ((), "", False),
        (("-l /k3s.log",), "", True),
        ((), "log: /k3s.log", True),
        (("--log=",), "log: /k3s.log", False),
        (("--log=/k3s.log",), "alsologtostderr: false", False),
    ],
)
def test_a_k3s_that_logs_to_a_file_also_logs_to_its_service(tmp_path, arguments, configuration, is_added):
    Disk(HOME, tmp_path).write(File(USUAL, configuration))
    assert ("--alsologtostderr" in reasons(engine(tmp_path, *arguments), MASTER)) is is_added


def test_a_running_k3s_is_not_restarted_for_its_log():
    launch = launch_of(WORKER, ServerSettings(), AgentSettings(args=("--log=/k3s.log",)))
    assert set(launch.arguments) - set(launch.lasting.arguments) == {"--alsologtostderr"}
