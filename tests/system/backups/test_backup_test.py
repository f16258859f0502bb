"""`kairos backup test`, and restores that need files or another version, with real agents and the fake k3s."""

import hashlib

import pytest

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.backups.test_restore import KEY, TIMEOUT, Cluster, create, kairos, names, refusal, until_roles

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

OLD, NEW = "v1.34.1+k3s1", "v1.34.3+k3s1"
POLICY = "/var/lib/rancher/k3s/server/audit.yaml"


async def until_status(agent, words):
    async def check():
        if words not in (status := await kairos(agent.machine, "status", "--json")):
            raise LabError(status)

    await eventually(check, TIMEOUT)


async def test_a_backup_is_tested_and_then_restored_with_its_files_and_its_version(forks):
    network = Network.new(1, operator=True)
    async with Lab(forks=forks, containers=True) as lab:
        master, worker, laptop = Agent(await lab.add("one")), Agent(await lab.add("two")), await lab.add("laptop")
        install_fake_k3s(master.machine.path("/usr/local/bin"), version=NEW)
        install_fake_k3s(worker.machine.path("/usr/local/bin"), version=OLD)
        master.machine.path(POLICY).parent.mkdir(parents=True)
        master.machine.path(POLICY).write_text("rules: []")
        arguments = {"k3s": {"args": [f"--kube-apiserver-arg=audit-policy-file={POLICY}"]}}
        master.configure(network.cloud_config(sections=arguments, role="master"))
        for agent in (worker, Agent(laptop)):
            agent.configure(network.cloud_config())
        laptop.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
        await laptop.start("kairos", "bridge", "--config", CONFIG, env=KEY)
        await master.start()
        await until_roles({master: "master"})
        await worker.start()
        await until_roles({master: "master", worker: "worker"})
        await create(master, "kept")
        await eventually(lambda: kairos(laptop, "backup", "create"), TIMEOUT)
        await kairos(laptop, "backup", "download", "--output", "/run/good.age")

        assert "passed the test" in await kairos(laptop, "backup", "test")
        await until_status(master, "last passed test")
        assert "two is not a master" in await refusal(laptop, "backup", "test", "--on", "two")
        master.machine.path(POLICY).unlink()
        assert f"does not include {POLICY} (missing)" in await kairos(laptop, "backup", "create")
        await until_status(master, f"it lacks {POLICY}")
        assert f"the backup lacks {POLICY}" in await refusal(laptop, "backup", "test")
        assert not list(master.machine.path("/var/lib/kairos/fleet/restore").iterdir())

        await Cluster(laptop, master, [worker]).lose(master)
        release = lab.directory / "release"
        release.mkdir()
        restore = ("restore", "/run/good.age", "--yes", "--from", str(release))
        assert f"cannot get Kubernetes {NEW}" in await refusal(laptop, *restore)
        digest = hashlib.sha256(install_fake_k3s(release, version=NEW).read_bytes()).hexdigest()
        (release / "sha256sum-amd64.txt").write_text(f"{digest}  k3s\n")
        await kairos(laptop, *restore)
        assert NEW in (await worker.machine.run("/usr/local/bin/k3s", "--version")).stdout
        assert "kept" in await names(worker, "namespaces")
        assert worker.machine.path(POLICY).read_text() == "rules: []"
