"""The role stages run once, in order, and a failing stage stops nothing."""

import asyncio
import os

import pytest
from kairos_os_provider import paths
from kairos_os_provider.stages import MAX_LOG_SIZE, RoleStages, run_stage

from kairos_core import Attachment, NodePlan, Role
from kairos_core.agent import state_files
from kairos_core.agent.state_directory import StateDirectory
from kairos_testing.jobs import check_job


@pytest.fixture
def agent(tmp_path, monkeypatch):
    """Install a fake kairos-agent that prints its arguments and fails."""
    monkeypatch.setattr(paths, "STATE", tmp_path / "provider")
    monkeypatch.setattr(paths, "STAGE_LOG", tmp_path / "log/stages.log")
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "kairos-agent").write_text('#!/bin/sh\necho "$*"; exit 3\n')
    (tmp_path / "kairos-agent").chmod(0o755)


def plan(role):
    return NodePlan(role=role, node_name="a", attachment=Attachment())


async def test_the_boot_stages_job_passes_the_conformance_check_for_jobs(agent):
    paths.STATE.mkdir()
    await check_job(RoleStages)


async def test_no_cloud_config_stage_runs_unless_the_provider_installed_the_agent(agent):
    await RoleStages().before_kubernetes(plan(Role.WORKER))
    assert not paths.STAGE_LOG.exists()


async def test_a_failing_cloud_config_stage_is_logged_and_runs_once_per_role(agent, caplog):
    paths.STATE.mkdir()
    for role in (Role.WORKER, Role.WORKER, Role.HA, Role.WORKER):
        await RoleStages().before_kubernetes(plan(role))
    assert paths.STAGE_LOG.read_text().splitlines() == [
        "run-stage provider-kairos.bootstrap.before.worker",
        "run-stage provider-kairos.bootstrap.before.master/ha",
    ]
    assert paths.STAGE_LOG.stat().st_mode & 0o777 == 0o600
    assert "before.worker failed with exit code 3" in caplog.text


@pytest.mark.parametrize("erase", [StateDirectory.forget, StateDirectory.renew])
async def test_a_new_identity_keeps_the_cloud_config_and_runs_the_stages_again(agent, tmp_path, monkeypatch, erase):
    monkeypatch.setattr(state_files, "DEFAULT_STATE", tmp_path)
    saved = paths.STATE / "config-1/cloud-config.yaml"
    saved.parent.mkdir(parents=True)
    saved.touch()
    await RoleStages().before_kubernetes(plan(Role.WORKER))
    state = StateDirectory(tmp_path)
    erase(state)
    state.release()
    assert saved.exists()
    await RoleStages().before_kubernetes(plan(Role.WORKER))
    assert paths.STAGE_LOG.read_text().count("before.worker") == 2


async def test_an_interrupted_cloud_config_stage_runs_again_later(agent, tmp_path):
    paths.STATE.mkdir()
    job = RoleStages()
    task = asyncio.create_task(job.before_kubernetes(plan(Role.WORKER)))
    await asyncio.sleep(0)
    assert "before.worker is still running" in job.examine()[0].message
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert (job.examine(), list(paths.STATE.iterdir())) == ((), [])


async def test_a_large_stage_log_is_rotated_and_one_old_log_is_kept(agent):
    for stage in ("first", "second"):
        await run_stage(stage)
        os.truncate(paths.STAGE_LOG, MAX_LOG_SIZE + 1)
    await run_stage("third")
    new, old = sorted(paths.STAGE_LOG.parent.iterdir())
    assert new.read_text() == "run-stage third\n"
    assert old.read_text().startswith("run-stage second\n")
    assert {each.stat().st_mode & 0o777 for each in (new, old)} == {0o600}
