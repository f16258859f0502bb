"""`p2p.proxy` and `k3s.registries` come back with a restore and a rebuild, and stay secret. In virtual time."""

import stat
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent
from tests.offsite.mirrored import Mirrored, files_with
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

PASSWORDS = ("secret-of-the-proxy", "secret-of-the-registry")
SETTINGS = f"""
p2p:
  proxy: {{url: "http://cluster:{PASSWORDS[0]}@127.0.0.1:3128"}}
k3s:
  registries:
    configs:
      registry.test: {{auth: {{username: cluster, password: {PASSWORDS[1]}}}}}
"""


def passwords_of_k3s(node):
    files = [*node.machine.path("/etc/rancher/k3s").glob("*.env")]
    files += node.machine.path("/var/lib/kairos/engine_k3s").glob("registries.yaml")
    return tuple(each for each in PASSWORDS if any(each in file.read_text() for file in files))


async def restore_and_rebuild(lab):
    cluster = await Mirrored.form(lab, 1)
    output = await cluster.apply(SETTINGS)
    output += await cluster.mirror(*cluster.place)
    backup = await cluster.back_up()
    output += await cluster.kairos("apply", "--unset", "p2p.proxy", "--unset", "k3s.registries", "--yes")
    assert passwords_of_k3s(cluster.nodes[0]) == ()
    output += await cluster.kairos("restore", backup, "--yes")
    await cluster.wait_until_ready()
    assert passwords_of_k3s(cluster.nodes[0]) == PASSWORDS

    await cluster.mirror()
    await cluster.start_again()
    output += await cluster.kairos("restore", *cluster.place, "--yes")
    later = Agent(await lab.add("later"))
    later.configure(cluster.laptop.machine.path(CONFIG).read_text())
    await later.start()
    cluster.nodes.append(later)
    await cluster.wait_until_ready()
    assert [passwords_of_k3s(each) for each in cluster.nodes] == [PASSWORDS, PASSWORDS]

    for command in ("status --json", "cluster definition --json", "rollout status --json", "ledger get"):
        output += await cluster.kairos(*command.split())
    for password in PASSWORDS:
        assert password not in output
        assert files_with(cluster.provider, password) == []
        for node in cluster.nodes:
            for file in map(Path, files_with(node.machine, password)):
                assert (stat.S_IMODE(file.stat().st_mode), file.suffix == ".log") == (0o600, False), file


@pytest.mark.thorough
def test_a_restore_and_a_rebuild_bring_back_the_proxy_and_the_registries_and_show_no_password():
    run(restore_and_rebuild, seed=1)
