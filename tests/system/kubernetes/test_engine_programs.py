"""The arguments and the output of k3s and k0s. The same checks hold for a fake and its real program.

The plugins' own functions run the commands and parse the output. `./run test acceptance` adds the real program.
test_engine_conformance.py does the same for restarts, snapshots and restores.
"""

import asyncio
import hashlib
import os
import re
import shlex
from dataclasses import dataclass

import pytest
import yaml
from kairos_engine_k0s import binary as k0s_binary
from kairos_engine_k0s import datastore as k0s_datastore
from kairos_engine_k0s import log_patterns as k0s_log
from kairos_engine_k0s import tokens as k0s_tokens
from kairos_engine_k0s.issuer import TOKENS, invalidate_tokens_of
from kairos_engine_k0s.members import CONTROL_NODE, Member, members, remove_member
from kairos_engine_k3s import binary as k3s_binary
from kairos_engine_k3s import log_patterns as k3s_log
from kairos_engine_k3s import snapshots as k3s_snapshots
from kairos_engine_k3s import tokens as k3s_tokens
from kairos_engine_k3s.server_directory import SQLITE

from kairos_core import EngineError, SecretStr
from kairos_core.version import version_numbers
from kairos_sdk.engine.drain import ClusterNode, Kubectl
from kairos_sdk.service.supervisor import run_program
from kairos_testing.agents import Network, launch, until
from kairos_testing.k0s import install_fake_k0s
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes import selection
from kairos_testing.kubernetes.k0s_release import K0sRelease
from kairos_testing.kubernetes.k3s_release import K3sRelease
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from tests.system.conftest import ROOT
from tests.system.real_cluster import NO_VPN, TIMEOUT, are_ready, logs_on_failure

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

FAKES = {"k3s": (install_fake_k3s, "v1.34.3+k3s1"), "k0s": (install_fake_k0s, "v1.34.3+k0s.0")}
LOGS = {"k3s": k3s_log.JOURNAL, "k0s": k0s_log.JOURNAL}
K3S_SERVER = "/var/lib/rancher/k3s/server"
K0S_DATA = "/var/lib/k0s"


def on_fake_and_real(engine):
    cases = [pytest.param((engine, False), id="fake")]
    if os.environ.get(selection.ENGINE) == engine:
        marks = (pytest.mark.acceptance, pytest.mark.kubernetes, pytest.mark.thorough)
        cases.append(pytest.param((engine, True), id="real", marks=marks))
    return pytest.mark.parametrize("program", cases, indirect=True)


@dataclass
class Program:
    """An agent runs the program on `master`. `path` is an executable that runs it there too. `spare` has no agent."""

    name: str
    version: str
    path: str
    master: Machine
    spare: Machine

    async def error_of(self, *arguments):
        """Run the program on the spare machine until Kairos finds a permanent error in its log, and return that."""
        process = await self.spare.start(self.name, *arguments)

        async def read():
            is_running = process.is_running
            error = LOGS[self.name].last_complaint(process.log.read_text())
            if error and error.is_hopeless:
                return error.message
            assert is_running, process.last_lines()
            raise LabError(process.last_lines())

        message = await eventually(read, 90)
        await self.spare.power_off()
        await self.spare.power_on()
        process.log.unlink()
        return message


@pytest.fixture
async def program(request, tmp_path):
    name, is_real = request.param
    async with Lab(2, containers=is_real) as lab:
        master, spare = lab.machines
        if is_real:
            release = await asyncio.to_thread(selection.selected_distribution)
            version, sections = release.version, release.sections(elects=False)
            await release.install(master)
            await spare.run("install", str(release.program), f"/usr/local/bin/{name}")
        else:
            (install, version), sections = FAKES[name], {}
            install(lab.programs, version=version)
        async with logs_on_failure(lab):
            agents = await launch([master], Network.new(1), sections=sections, plugins={"engine": name}, **NO_VPN)
            await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        path = tmp_path / name
        path.write_text(f'#!/bin/sh\nexec {shlex.join(master.command_line(name))} "$@"\n')
        path.chmod(0o755)
        yield Program(name, version, str(path), master, spare)


@on_fake_and_real("k3s")
async def test_kairos_and_k3s_understand_each_other(program):
    assert await k3s_binary.program_version(program.path) == program.version
    await every_flag_is_known(program)
    assert missing_files(program, K3S_SERVER, (SQLITE, "node-token", *k3s_snapshots.REQUIRED)) == []
    await k3s_tokens_name_the_authority_and_wrong_ones_are_explained(program)
    await a_node_is_read_drained_and_uncordoned(program, K3sRelease.admin_kubeconfig)


@on_fake_and_real("k0s")
async def test_kairos_and_k0s_understand_each_other(program):
    assert await k0s_binary.program_version(program.path) == program.version
    await every_flag_is_known(program)
    await every_k0s_config_is_valid_and_wrong_ones_are_explained(program)
    assert missing_files(program, K0S_DATA, ("etcd/member/snap/db", "kubelet/pki/kubelet-client-current.pem")) == []
    assert missing_files(program, f"{K0S_DATA}/pki", k0s_datastore.KEYS) == []
    await k0s_credentials_name_the_authority_and_wrong_tokens_are_explained(program)
    await k0s_lists_its_etcd_member(program)
    await a_node_is_read_drained_and_uncordoned(program, K0sRelease.admin_kubeconfig)


def matrix_of(program):
    """Return the plugin's record of its command lines and files, for every role and kind of network."""
    cases = (ROOT / f"plugins/engine_{program.name}/tests/golden/matrix.txt").read_text().split("\n\n")
    return "\n".join(case for case in cases if not re.match(r".*args\n", case))  # those flags are a user's


def missing_files(program, directory, names):
    return [name for name in names if not os.path.lexists(program.master.path(f"{directory}/{name}"))]


async def every_flag_is_known(program):
    """Both programs stop at the first flag that they do not know, which must be the last one here."""
    commands = {}
    for command, line in re.findall(rf"^ +{program.name}\S*: (\w+) (.*)", matrix_of(program), re.MULTILINE):
        own = re.sub(r"(?<=--kubelet-extra-args=)(\S+).*?(?= --token-file|$)", r"\1", line)
        commands.setdefault(command, {}).update({flag.partition("=")[0]: flag for flag in own.split()})
    assert len(commands) == 2
    for command, flags in commands.items():
        with pytest.raises(EngineError, match=r"(not defined|unknown flag): -+no-such-flag"):
            await run_program(program.path, command, *flags.values(), "--no-such-flag")


async def a_node_is_read_drained_and_uncordoned(program, kubeconfig):
    kubectl = Kubectl((program.path, "kubectl", f"--kubeconfig={kubeconfig}"))
    name, label = program.master.name, "example.org/drained"
    usual = ClusterNode(name, (program.master.ipv4,), is_control_plane=True)
    assert await kubectl.node("missing") is None
    await kubectl.delete("missing")
    await kubectl.delete("missing", kind=CONTROL_NODE)  # k3s lacks the kind, too
    await kubectl.uncordon("missing", label)
    await kubectl.drain_labelled(name, label)
    assert (await kubectl.node(name)).is_cordoned
    assert await kubectl.labelled_nodes(label) == [name]
    await kubectl.uncordon(name, label)
    assert await kubectl.labelled_nodes(label) == []

    async def is_as_usual():
        if (node := await kubectl.node(name)) != usual:
            raise LabError(f"{node} is not {usual}")

    await eventually(is_as_usual, 120)  # k0s labels its nodes once a minute
    reported = await run_program(*kubectl.command, "get", "node", name, "--output=json")
    kubelet = yaml.safe_load(reported[1])["status"]["nodeInfo"]["kubeletVersion"]
    assert version_numbers(kubelet) == version_numbers(program.version)


async def k3s_tokens_name_the_authority_and_wrong_ones_are_explained(program):
    token = program.master.path(f"{K3S_SERVER}/token").read_text().strip()
    authority = hashlib.sha256(program.master.path(f"{K3S_SERVER}/tls/server-ca.crt").read_bytes()).hexdigest()
    assert k3s_tokens.authority(token) == authority
    assert k3s_tokens.password(token) not in k3s_log.JOURNAL.blotted(token, ())
    for wrong, advice in (
        (f"{token}x", "the join token is wrong"),
        (token.replace(authority, "0" * 64), "the join token belongs to another cluster"),
        (token.replace(authority, authority[1:]), "the join token is damaged"),
    ):
        join = (f"--server=https://{program.master.ipv4}:6443", f"--token={wrong}")
        assert (await program.error_of("agent", f"--node-ip={program.spare.ipv4}", *join)).startswith(advice)


async def every_k0s_config_is_valid_and_wrong_ones_are_explained(program):
    def write(spec):
        header = "apiVersion: k0s.k0sproject.io/v1beta1\nkind: ClusterConfig\nmetadata: {name: k0s}\n"
        program.spare.path("/run/k0s.yaml").write_text(f"{header}spec: {spec}\n")
        return "--config=/run/k0s.yaml"

    specs = re.findall(r"k0s\.yaml 600: (.*)", matrix_of(program))
    by_keys = {tuple(re.findall(r"(\w+): ", spec)): spec for spec in specs}
    assert len(by_keys) > 1
    for spec in by_keys.values():
        await program.spare.run("k0s", "config", "validate", write(spec))
    for spec in ("{telemetri: {}}", "{network: {provider: nothing}}"):
        assert (await program.error_of("controller", write(spec))).startswith("k0s.yaml is invalid")


async def k0s_credentials_name_the_authority_and_wrong_tokens_are_explained(program):
    master = program.master
    authority = master.path(f"{K0S_DATA}/pki/ca.crt").read_text()
    admin = await k0s_binary.admin_kubeconfig(program.path, K0S_DATA)
    assert yaml.safe_load(admin)["clusters"][0]["cluster"]["server"] == f"https://{master.ipv4}:6443"
    assert k0s_tokens.authority_in(admin) == authority
    assert k0s_tokens.authority_in(master.path(f"{K0S_DATA}/kubelet.conf").read_text()) == authority

    tokens = await k0s_binary.create_tokens(program.path, K0S_DATA)
    assert [k0s_tokens.authority_of(token) for token in tokens.values()] == [authority, authority]
    assert k0s_log.JOURNAL.blotted(tokens["worker"], ()) == "…"
    await run_program(program.path, "token", "invalidate", k0s_tokens.id_of(tokens["worker"]), "abcdef")
    await invalidate_tokens_of(program.path, K0S_DATA, master.name)
    of_the_agent = k0s_tokens.token_for("worker", SecretStr(master.path(TOKENS).read_text()))
    for command, token, advice in (
        ("worker", "not a token", "is damaged"),
        ("worker", tokens["controller"], "is one for the other role"),
        ("controller", tokens["worker"], "is one for the other role"),
        ("worker", tokens["worker"], "is not valid"),
        ("worker", k0s_tokens.with_host(of_the_agent, master.ipv4), "is not valid"),
    ):
        assert (await program.error_of(command, token)).startswith(f"the join token {advice}")


async def k0s_lists_its_etcd_member(program):
    assert await members(program.path, K0S_DATA) == (Member(program.master.name, program.master.ipv4),)
    with pytest.raises(EngineError, match="peer not found"):
        await remove_member(program.path, K0S_DATA, program.spare.ipv4)
