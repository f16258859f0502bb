"""`kairos validate` names the files that the Kairos OS skips."""

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.install import machine_config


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
def test_a_file_without_the_header_gets_a_warning(tmp_path, monkeypatch, is_kairos_os, header, is_ignored):
    monkeypatch.setattr(machine_config, "is_kairos_os", lambda: is_kairos_os)
    monkeypatch.setattr(machine_config, "DEFAULT_DIRECTORIES", (tmp_path,))
    (tmp_path / "more.yaml").write_text(f"{header}hostname: shop\n")
    result = CliRunner().invoke(kairos, ["validate", str(tmp_path)])
    assert result.exit_code == 0
    assert ("more.yaml: the Kairos OS ignores this file" in result.stderr) == is_ignored
