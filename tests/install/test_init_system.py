"""Detection of the init system, and the error if there is none."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_app.install.init_system import OpenRcInit, SystemdInit, find_init, installed_init, running_init
from kairos_core.errors import ServiceError


@pytest.mark.parametrize(
    ("place", "kind"), [("run/systemd/system", SystemdInit), ("run/openrc", OpenRcInit)], ids=["systemd", "OpenRC"]
)
def test_the_running_init_system_is_detected_by_its_runtime_directory(tmp_path: Path, place: str, kind: type) -> None:
    (tmp_path / place).mkdir(parents=True)
    assert type(running_init(tmp_path)) is kind
    assert type(find_init(tmp_path, must_run=True)) is kind


@pytest.mark.parametrize(
    ("place", "kind"),
    [("usr/lib/systemd/systemd", SystemdInit), ("sbin/openrc-run", OpenRcInit)],
    ids=["systemd", "OpenRC"],
)
def test_the_init_system_of_an_image_is_detected_by_its_binary(tmp_path: Path, place: str, kind: type) -> None:
    (tmp_path / place).parent.mkdir(parents=True)
    (tmp_path / place).touch()
    assert running_init(tmp_path) is None
    assert type(installed_init(tmp_path)) is kind
    assert type(find_init(tmp_path, must_run=False)) is kind


@pytest.mark.parametrize("must_run", [True, False])
def test_without_an_init_system_the_error_suggests_kairos_start(tmp_path: Path, must_run: bool) -> None:
    with pytest.raises(ServiceError, match=r"neither systemd nor OpenRC.*run `kairos start`"):
        find_init(tmp_path, must_run=must_run)


def test_an_inactive_init_system_is_rejected_if_a_running_one_is_required(tmp_path: Path) -> None:
    (tmp_path / "usr/lib/systemd").mkdir(parents=True)
    (tmp_path / "usr/lib/systemd/systemd").touch()
    with pytest.raises(ServiceError, match="no init system runs"):
        find_init(tmp_path, must_run=True)
