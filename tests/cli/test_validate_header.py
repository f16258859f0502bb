"""`kairos validate` refuses the settings that the Kairos OS skips."""

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.install import machine_config


@pytest.fixture(autouse=True)
def without_service(monkeypatch):
    monkeypatch.setattr(machine_config, "_service_documents", list)


@pytest.mark.parametrize(
    ("is_kairos_os", "header", "is_ignored"),
    [
        (True, "", True),
        (True, "# cloud-config\n", True),
        (True, "#cloud-config\r\n", False),
        (True, "## template: jinja\n#cloud-config\n", False),
        (False, "", False),
    ],
)
def test_a_file_without_the_header_is_an_error(tmp_path, monkeypatch, is_kairos_os, header, is_ignored):
    monkeypatch.setattr(machine_config, "is_kairos_os", lambda: is_kairos_os)
    monkeypatch.setattr(machine_config, "DEFAULT_DIRECTORIES", (tmp_path,))
    (tmp_path / "more.yaml").write_text(f"{header}hostname: shop\n")
    result = CliRunner().invoke(kairos, ["validate", str(tmp_path)])
    assert result.exit_code == int(is_ignored)
    assert ("more.yaml: the Kairos OS ignores this file" in result.stderr) == is_ignored


@pytest.mark.parametrize(("text", "is_read_directly"), [("stages: {}\n", False), ("hostname: shop\n", True)])
def test_a_file_needs_no_header_if_no_setting_is_lost(tmp_path, monkeypatch, text, is_read_directly):
    file = tmp_path / "more.yaml"
    file.write_text(text)
    monkeypatch.setattr(machine_config, "is_kairos_os", lambda: True)
    monkeypatch.setattr(machine_config, "DEFAULT_DIRECTORIES", (tmp_path,))
    monkeypatch.setattr(machine_config, "_service_documents", lambda: [(str(file), text)] if is_read_directly else [])
    assert CliRunner().invoke(kairos, ["validate", str(tmp_path)]).exit_code == 0
