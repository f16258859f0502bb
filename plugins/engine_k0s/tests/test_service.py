"""Tests of controlling the k0s service from a process other than the Kairos agent, as `kairos engine` does."""

from __future__ import annotations

from pathlib import Path

import pytest
from kairos_engine_k0s import K0sEngine
from kairos_engine_k0s.launch import HOME, Launch

from kairos_core import SecretStr
from kairos_testing.records import (
    LeftoverMachine,
    check_damaged_record,
    check_exit_is_reported,
    check_log,
    check_no_service,
    check_stop_is_reported,
)


@pytest.fixture
def left(tmp_path: Path) -> LeftoverMachine:
    return LeftoverMachine(K0sEngine, HOME, tmp_path)


async def test_no_k0s_service_exists_until_the_engine_is_configured(left: LeftoverMachine) -> None:
    await check_no_service(left)


async def test_the_service_log_hides_tokens_and_login_credentials(left: LeftoverMachine) -> None:
    launch = Launch("k0sworker", ("worker",), {"K0S_TOKEN": SecretStr("my-own-secret")})
    lines = {
        "joining with my-own-secret": "joining with …",
        "token abcdef.0123456789abcdef": "token …",
        "datastore postgres://joe:secret@db/k0s": "datastore postgres://…@db/k0s",
    }
    await check_log(left, launch.definition, lines)


async def test_a_new_process_reads_the_engine_status_from_disk(left: LeftoverMachine) -> None:
    launch = Launch("k0scontroller", ("controller",), {"K0S_TOKEN": SecretStr("hush-hush")})
    record = {"data_directory": launch.data_directory, "health_port": 10248}
    log = "Error: cannot start with hush-hush\n"
    await check_exit_is_reported(left, launch.definition, log, "k0s has ended; k0s says: cannot start with …", **record)


async def test_a_manually_stopped_service_is_not_a_failure(left: LeftoverMachine) -> None:
    launch = Launch("k0sworker", ("worker",), {})
    await check_stop_is_reported(left, launch.definition, data_directory="/var/lib/k0s", health_port=10248)


async def test_a_damaged_state_file_gives_a_failed_status(left: LeftoverMachine) -> None:
    await check_damaged_record(left)
