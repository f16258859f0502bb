"""The checks of host names, of a machine's facts and of its status. tests/system/deploy has real machines."""

from __future__ import annotations

import subprocess
import sys
from ipaddress import IPv4Network
from pathlib import Path

import pytest
from click.testing import CliRunner
from kairos_deploy.archives import find_archive
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import NEEDED_MB, Facts, find_problems
from kairos_deploy.k3s_supply import choose_version
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.new_config import Choices
from kairos_deploy.processes import MAX_OUTPUT, DeployError, run, started
from kairos_deploy.ssh import Connection, checked_destination

from kairos_app.cli import kairos
from kairos_testing.agents import Network

CONFIG = ConfigFile.parse(Path("kairos.yaml"), Network.new(3).cloud_config())
OWN_STATE = ("election", f"{CONFIG.summary.network[:8]}-kairos.json")
FIT = [
    *(("system", "Linux"), ("machine", "aarch64"), ("has", "init")),
    *((f"program.{tool}", f"/bin/{tool}") for tool in ("tar", "gzip", "sha256sum", "sed", "df")),
]


def file(text: str) -> list[tuple[str, str]]:
    return [("file", "/oem/90.yaml"), *(("line", line) for line in text.splitlines())]


@pytest.mark.parametrize("host", ["node", "pi@10.0.0.11", "a@corp.example@node", "fe80::1%eth0", "ssh://pi@[::1]:22"])
def test_common_forms_of_an_ssh_destination_are_accepted(host: str) -> None:
    assert checked_destination(host) == host


@pytest.mark.parametrize(
    "host",
    ["-oProxyCommand=true", "pi@-oX", "ssh://-oX", "a b", "$(true)", "`true`", "a;b", "\x1b[2J", "a\n", "", "a:22"],
)
def test_a_host_that_ssh_could_misread_is_rejected_before_anything_runs(host: str, tmp_path: Path) -> None:
    result = CliRunner(env={"PATH": str(tmp_path)}).invoke(kairos, ["deploy", "--", host], color=True)
    assert (result.exit_code, "\x1b" in result.output) == (2, False)


@pytest.mark.parametrize(
    ("more", "without", "message"),
    [
        ([], ("has", "init"), "neither systemd nor OpenRC"),
        ([], ("program.tar", "/bin/tar"), "it lacks tar"),
        ([("read-only", "/opt")] * 2, None, "/opt is read-only"),
        ([("read-only", "/usr/local/bin")], None, "mount --bind /opt/local-bin /usr/local/bin"),
        ([("noexec./opt/kairos", "/"), ("noexec./var/lib/rancher", "/")], None, "/ is mounted noexec"),
        ([("has", "left"), ("has", "revoked")], None, "it was revoked"),
        ([("election", "00000000-kairos.json")], None, "state of another network"),
        (file(CONFIG.text + "  network_id: other"), None, "token of another network"),
        (file("p2p:\n  network_token: x"), None, "its configuration is invalid"),
        ([(f"disk.{path}", "/dev/a 9999999 1 716800 9% /") for path in NEEDED_MB], None, "/ has 700 MB free"),
    ],
    ids=range(10),
)
def test_each_unmet_requirement_of_a_machine_is_reported_as_one_problem(
    more: list, without: tuple | None, message: str
) -> None:
    [problem] = find_problems(Facts([each for each in FIT if each != without] + more), "k3s", CONFIG)
    assert message in problem


def test_deploy_accepts_an_existing_cluster_node_or_a_config_file_without_a_token() -> None:
    node = [*FIT, OWN_STATE, ("kubernetes", "/etc/init.d/k3s"), *file(CONFIG.text)]
    assert list(find_problems(Facts(node), "k3s", CONFIG)) == []
    other_settings = file('# network_token: x\np2p:\n  network_token: ""\nusers: []')
    assert list(find_problems(Facts([*FIT, *other_settings]), "k3s", None)) == []


def test_a_removed_machine_can_be_deployed_again_but_not_adopted() -> None:
    removed = Facts([*FIT, ("has", "service"), ("has", "left"), *file(CONFIG.text)])
    assert list(find_problems(removed, "k3s", CONFIG)) == []
    [problem] = find_problems(removed, "k3s", CONFIG, adopts=True)
    assert "it has left a Kairos network" in problem


def test_deploy_requires_kubeadm_to_be_installed_already() -> None:
    [problem] = find_problems(Facts(FIT), "kubeadm", None)
    assert "lacks kubeadm and kubelet" in problem


def test_an_ipv6_address_with_a_port_is_passed_to_ssh_without_a_url() -> None:
    assert Connection("ssh://pi@[fd00::1]:2222", Path("socket")).shell_command("id") == "ssh -p 2222 pi@fd00::1 id"


def test_routes_are_read_without_default_routes_and_invalid_lines() -> None:
    lines = ["Destination/Mask", "00000000/00000000", "0001A8C0/00FFFFFF", "00/00", ""]
    assert list(Facts([("route", line) for line in lines]).routes) == [IPv4Network("192.168.1.0/24")]


@pytest.mark.parametrize("text", ["", "[]", '{"me": 1}', "[" * 100_000], ids=range(4))
def test_an_invalid_agent_status_is_parsed_as_an_empty_status(text: str) -> None:
    assert AgentStatus.parse(text) == AgentStatus()


async def test_without_a_pinned_k3s_version_deploy_uses_the_version_of_the_existing_nodes() -> None:
    node, new = (Machine(Connection(name, Path(name)), 4) for name in ("node", "new"))
    node.facts = Facts([("kubernetes", "/etc/init.d/k3s"), ("k3s", "v1.31.1+k3s1")])
    choices = Choices(k3s_channel_url="file:///nonexistent")
    assert await choose_version([node, new], choices, CONFIG, has_cluster=True) == "v1.31.1+k3s1"
    with pytest.raises(DeployError, match="pins no k3s version"):
        await choose_version([new], choices, CONFIG, has_cluster=True)


async def test_a_release_without_an_archive_for_the_cpu_is_reported(tmp_path: Path) -> None:
    (tmp_path / "kairos-0.2.0-linux-amd64.tar.gz").touch()
    with pytest.raises(DeployError, match=r"linux-arm64\.tar\.gz, and has 0"):
        await find_archive("arm64", tmp_path, tmp_path)


async def test_a_program_run_by_deploy_has_output_and_time_limits() -> None:
    assert len((await run(["head", "-c", str(2 * MAX_OUTPUT), "/dev/zero"])).stdout) == MAX_OUTPUT
    with pytest.raises(DeployError, match="did not finish"):
        await run(["sh", "-c", "sleep 600; true"], timeout=0.1)


async def test_a_program_that_exits_just_before_it_is_killed_causes_no_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    for _ in range(50):
        async with started(["true"]) as process:
            pass
        assert process.returncode != 255
    assert caplog.text == ""


def test_agents_import_only_the_entry_module_of_the_plugin() -> None:
    code = "import sys, kairos_deploy; print([name for name in sys.modules if name.startswith('kairos_deploy.')])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "[]\n"


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ([("has", "kairos-os")], "kairos init --os-bundle"),
        ([("in-memory.kairos", "/etc/kairos"), ("in-memory.k0s", "/var/lib/k0s")], "keeps /etc/kairos in memory"),
        ([("in-memory.k3s", "/etc/rancher")], "keeps /etc/rancher in memory"),
    ],
)
def test_a_machine_that_would_lose_its_files_gets_none(more: list, message: str) -> None:
    installed = Facts([*FIT, *more, ("has", "service")])
    for facts in (Facts([*FIT, *more]), installed):
        [problem] = find_problems(facts, "k3s", CONFIG)
        assert message in problem
    assert not list(find_problems(installed, "k3s", CONFIG, is_changing=False))


def test_a_new_laptop_is_told_how_to_get_the_file_before_what_a_purge_costs(tmp_path: Path) -> None:
    copy = Connection("pi@node", None).copy_command("/etc/kairos/kairos.yaml", tmp_path / "a b/kairos.yaml")
    (tmp_path / "ssh").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    script = ["sh", "-c", f"PATH={tmp_path}:$PATH; {copy}"]
    assert [subprocess.run(script, capture_output=True, check=False).returncode == 0 for _ in "12"] == [True, False]
    assert (tmp_path / "a b/kairos.yaml").read_text().endswith("cat /etc/kairos/kairos.yaml\n")
    assert (tmp_path / "a b/kairos.yaml").stat().st_mode & 0o777 == 0o600

    facts = Facts([*FIT, ("file", "/etc/kairos/kairos.yaml"), *file(CONFIG.text)[1:]])
    [problem] = find_problems(facts, "k3s", None, how_to_copy="Copy it.")
    assert problem.startswith("it is in a cluster already")
    assert problem.index("Copy it.") < problem.index("permanently lose") < problem.index("uninstall --purge")
