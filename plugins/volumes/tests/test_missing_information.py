"""Neither an incomplete list nor a wrong clock deletes anything of a volume."""

from click.testing import CliRunner
from kairos_volumes.backup.owner import Owner
from kairos_volumes.cli import backing_up
from kairos_volumes.cli.client import VolumeClient

from kairos_core import ControlError
from plugins.volumes.tests.holders import open_site


async def test_a_node_deletes_the_history_only_of_a_volume_that_is_deleted_or_has_moved(tmp_path, monkeypatch):
    async with open_site(tmp_path, monkeypatch) as site:
        node = site.add()
        other = site.add()
        directory = node.parts.directory / "owner"
        for name in ("here", "moved", "deleted"):
            site.assign(node, name)
            (directory / f"uid-{name}").mkdir(parents=True)
        site.assign(other, "moved")
        site.delete("deleted")
        for volume in site.volumes.values():
            volume["name"] = "pv"
        for is_online, kept in ((False, {"uid-here", "uid-moved", "uid-deleted"}), (True, {"uid-here"})):
            site.master.set_online(is_online)
            await Owner(node.parts)._assign([])
            assert {path.name for path in directory.iterdir()} == kept


def test_backups_are_not_forgotten_by_age_on_a_machine_with_a_wrong_clock(monkeypatch):
    monkeypatch.setattr(VolumeClient, "status", {"findings": [{"code": "clock-skew"}]})
    result = CliRunner().invoke(backing_up.forget, ["shop/db", "--older-than=48h", "--yes", "--api=unix:///absent"])
    assert isinstance(result.exception, ControlError)
    assert "cannot tell the age" in str(result.exception)
