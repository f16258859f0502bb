"""What kubectl shows when the bridge finds no node. The system tests run the real bridge."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from kairos_app.api.on_demand import ClusterBridge
from kairos_app.cli import kairos
from kairos_testing.agents import Network


@pytest.mark.parametrize("switch", ["off", ""])
def test_the_error_names_a_switch_that_keeps_the_bridge_out_of_the_dht(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, switch: str
) -> None:
    (tmp_path / "kairos").mkdir()
    (tmp_path / "kairos/kairos.yaml").write_text(Network.new(1).cloud_config())
    monkeypatch.setattr(ClusterBridge, "ensure_running", lambda _: "")
    monkeypatch.setattr(ClusterBridge, "wait_for_nodes", lambda *_: False)
    environment = {"XDG_CONFIG_HOME": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path), "KAIROS_PUBLIC_DHT": switch}

    result = CliRunner(env=environment).invoke(kairos, ["credential"])

    assert "no node of the cluster" in result.output
    assert ("KAIROS_PUBLIC_DHT is off" in result.output) == bool(switch)
