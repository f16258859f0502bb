"""The checks for upstream Kairos images, on a directory with the files of such an image."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kairos_app.doctor.kairos_image import examine_image, lasting_directory
from kairos_sdk.service.systemd import examine_drop_ins

OVERRIDE = "\n[Service]\nExecStart=\nExecStart=/usr/bin/k3s server --cluster-init\n"


def write(root: Path, *names: str, text: str = "") -> list[Path]:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return [root / name for name in names]


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A booted upstream Kairos image with systemd and a provider."""
    write(tmp_path, "etc/kairos-release", "usr/lib/systemd/systemd", "system/providers/agent-provider-kairos")
    (tmp_path / "oem").mkdir()
    return tmp_path


def checks(files: list[Path], root: Path) -> dict[str, str]:
    return {finding.check: finding.remedy for finding in examine_image(files, root)}


def test_the_config_directory_is_oem_on_kairos_images_and_etc_on_other_systems(root: Path, tmp_path: Path) -> None:
    assert lasting_directory(root) == "/oem"
    assert lasting_directory(root / "oem") == "/etc/kairos"


def test_doctor_warns_that_a_file_in_the_ram_overlay_is_lost_at_reboot(root: Path) -> None:
    (root / "system/providers/agent-provider-kairos").unlink()
    ours, built_in = write(root, "etc/kairos/kairos.yaml", "etc/kairos/built-in.yaml")
    write(root, "run/overlay/etc/.overlay/upper/kairos/kairos.yaml")
    remedies = checks([ours, built_in], root)
    assert remedies == {"image": f"mv {ours} {root}/oem/"}
    subprocess.run(["sh", "-c", remedies["image"]], check=True)
    assert checks([root / "oem/kairos.yaml", built_in], root) == {}


def test_doctor_reports_the_upstream_kairos_os_provider_until_it_is_disabled(root: Path) -> None:
    files = write(root, "oem/90_custom.yaml")
    remedies = checks(files, root)
    assert list(remedies) == ["provider"]
    subprocess.run(["sh", "-c", remedies["provider"]], check=True)
    [drop_in] = (root / "etc/systemd/system/kairos-agent.service.d").iterdir()
    assert drop_in.read_text() == "[Unit]\nConditionPathExists=!/etc/systemd/system/kairos.service\n"
    assert checks(files, root) == {}


def test_the_upstream_provider_is_not_reported_if_the_kairos_provider_shadows_it(root: Path) -> None:
    write(root, "usr/local/bin/agent-provider-kairos")
    assert checks(write(root, "oem/90_custom.yaml"), root) == {}


def test_without_systemd_doctor_suggests_an_image_without_the_upstream_provider(root: Path) -> None:
    (root / "usr/lib/systemd/systemd").unlink()
    assert "variant core" in checks(write(root, "oem/90_custom.yaml"), root)["provider"]


def test_a_config_file_that_upstream_kairos_does_not_read_is_not_reported(root: Path) -> None:
    assert checks(write(root, "opt/kairos.yaml"), root) == {}


def test_doctor_reports_a_systemd_drop_in_only_if_it_overrides_execstart(root: Path) -> None:
    write(root, "etc/systemd/system/k3s.service.d/limits.conf", text="[Service]\nLimitCORE=0\n#ExecStart=x\n")
    assert examine_drop_ins(["k3s", "k3s-agent"], root) is None
    [file] = write(root, "etc/systemd/system/k3s-agent.service.d/override.conf", text=OVERRIDE)
    assert examine_drop_ins(["k3s"], root) is None
    found = examine_drop_ins(["k3s", "k3s-agent"], root)
    assert found
    assert str(file) in found.message
    subprocess.run(["sh", "-c", found.remedy.partition(";")[0]], check=True)
    assert file.read_text() == "\n[Service]\n"
    assert examine_drop_ins(["k3s-agent"], root) is None
