"""Tests of controlling the k3s service from a process other than the Kairos agent, as `kairos engine` does."""

from __future__ import annotations

from pathlib import Path

import pytest
from kairos_engine_k3s import K3sEngine
from kairos_engine_k3s.launch import HOME, Launch

from kairos_core import SecretStr
from kairos_testing.records import (
    LeftoverMachine,
    check_damaged_record,
    check_exit_is_reported,
    check_log,
    check_no_service,
    check_stop_is_reported,
)

TOKEN = "the secret of the cluster"


@pytest.fixture
def left(tmp_path: Path) -> LeftoverMachine:
    return LeftoverMachine(K3sEngine, HOME, tmp_path)


async def test_no_k3s_service_exists_until_the_engine_is_configured(left: LeftoverMachine) -> None:
    await check_no_service(left)


async def test_the_service_log_hides_tokens_and_login_credentials(left: LeftoverMachine) -> None:
    environment = {"K3S_TOKEN": SecretStr(TOKEN), "K3S_URL": SecretStr("https://10.1.0.2:6443")}
    lines = {
        f"joining https://10.1.0.2:6443 with {TOKEN}": "joining https://10.1.0.2:6443 with …",
        "token K10deadbeef0123::server:abcdef": "token K10…",
        "datastore postgres://joe:secret@db/k3s": "datastore postgres://…@db/k3s",
    }
    await check_log(left, Launch("k3s", ("server",), environment).definition, lines)


async def test_a_new_process_reads_the_engine_status_from_disk(left: LeftoverMachine) -> None:
    launch = Launch("k3s", ("server", "--data-dir=/var/lib/rancher/k3s"), {"K3S_TOKEN": SecretStr("hush-hush")})
    record = {"data_directory": launch.data_directory, "health_port": 10248}
    log = 'level=fatal msg="starting kubernetes: failed with hush-hush"\n'
    message = "k3s has ended; k3s says: starting kubernetes: failed with …"
    await check_exit_is_reported(left, launch.definition, log, message, **record)


async def test_a_manually_stopped_service_is_not_a_failure(left: LeftoverMachine) -> None:
    launch = Launch("k3s-agent", ("agent",), {})
    await check_stop_is_reported(left, launch.definition, data_directory="/var/lib/k3s", health_port=10248)


async def test_a_damaged_state_file_gives_a_failed_status(left: LeftoverMachine) -> None:
    await check_damaged_record(left)
