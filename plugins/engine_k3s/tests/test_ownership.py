"""A k3s that Kairos has set up stays its own, whatever happens to the record."""

import shutil
from dataclasses import replace

import pytest
from kairos_engine_k3s import K3sEngine, ServerSettings
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME

from kairos_core import EngineError, EngineState, Role
from kairos_sdk.engine.foreign import ADOPTED
from kairos_sdk.service.child_process import ChildProcess
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.machines import begun, reached


async def test_the_cluster_continues_after_the_loss_of_all_state(machine):
    home = machine("home")
    engine, join = await begun(home, role=Role.MASTER)
    await (await engine.service()).stop()
    shutil.rmtree(home.root / "var/lib/kairos")
    await engine.apply(home.plan(Role.MASTER))
    assert (await reached(engine, EngineState.READY)).join_token == join.token


async def test_an_interrupted_removal_is_finished_and_the_machine_starts_again(machine):
    home = machine("home")
    disk = Disk(HOME, home.root)
    engine, _ = await begun(home, role=Role.MASTER)
    disk.write(File(ADOPTED, "{}"))
    await (await engine.service()).stop()
    disk.remove_installed()
    assert await engine.foreign_kubernetes() is None
    await engine.remove()
    assert not disk.path(f"{DATA_DIRECTORY}/server").exists()
    assert not disk.path(ADOPTED).exists()
    await engine.apply(home.plan(Role.MASTER))
    await reached(engine, EngineState.READY)


async def test_a_k3s_without_record_and_mark_is_run_only_by_settings_that_describe_it(machine):
    home = machine("home")
    engine, join = await begun(home, role=Role.MASTER)
    await (await engine.service()).stop()
    Disk(HOME, home.root).remove_installed()
    shutil.rmtree(home.root / HOME.state.lstrip("/"))
    with pytest.raises(EngineError, match="kairos deploy --adopt"):
        await engine.apply(home.plan(Role.MASTER))

    arguments = (f"--https-listen-port={home.port}", f"--kubelet-arg=healthz-port={home.health}")
    settings = ServerSettings(enabled=True, args=arguments)
    alone = K3sEngine(settings, root=home.root, supervisor=ChildProcess(HOME, home.root))
    await alone.apply(replace(home.plan(Role.MASTER), cluster_token=None))
    assert (await reached(alone, EngineState.READY)).join_token == join.token
    await alone.remove()


async def test_an_empty_agent_token_is_no_token(machine):
    home = machine("home")
    engine, _ = await begun(home, "--agent-token=", role=Role.MASTER)
    (home.root / DATA_DIRECTORY.lstrip("/") / "server/agent-token").unlink(missing_ok=True)  # k3s writes it last
    assert (await engine.status()).worker_token is None
