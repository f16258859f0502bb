"""`kairos upgrade agent --with-plugin` and `--without-plugin` make another build of the archive."""

import io
import tarfile
from types import SimpleNamespace

import click
import pytest
from kairos_fleet.agent.archive import read_archive
from kairos_fleet.agent.plugin_changes import PluginChanges, named_plugins
from kairos_fleet.cli import upgrade_agent
from kairos_fleet.files import file_digest
from kairos_fleet.rollout.planning import Machine

from kairos_core import KairosError
from kairos_sdk.errors import OperationError

VPN = frozenset({"kairos-net-vpn"})
INVENTORIES = [{"install": "archive", "plugins": ["acme-ups", "kairos-fleet"], "omitted_plugins": [*VPN]}]


@pytest.fixture
def release(tmp_path):
    path = tmp_path / "release.tar.gz"
    files = {
        "BUILD": b"0.6.0-abc\n",
        "libexec/python3.11": bytes(18) + b"\xb7\0",
        "lib/python3/dist-packages/kairos_net_vpn-0.6.0.dist-info/entry_points.txt": b"[kairos.plugins]\na = b\n",
        "lib/python3/dist-packages/acme_fan-1.9+f0.dist-info/entry_points.txt": b"[kairos.plugins]\na = b\n",
        "lib/python3/dist-packages/uvicorn-1.dist-info/entry_points.txt": b"[console_scripts]\na = b\n",
    }
    with tarfile.open(path, "w:gz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(f"kairos/{name}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return read_archive(path, [file_digest(path)]), path


def test_each_choice_is_one_build_of_the_same_version(release, tmp_path):
    assert PluginChanges().write(*release, tmp_path) == release
    added, _ = PluginChanges(added=VPN).write(*release, tmp_path)
    dropped, _ = PluginChanges(dropped=VPN).write(*release, tmp_path)
    assert len({release[0].build, added.build, dropped.build}) == 3
    again, path = PluginChanges(added=VPN).write(*release, tmp_path)
    assert again == added
    found = read_archive(path, [added.blob.digest])
    assert (found.build, found.build[:6], found.plugins) == (added.build, "0.6.0-", {*VPN, "acme-fan"})
    with tarfile.open(path) as archive:
        assert archive.extractfile("kairos/WITH").read() == b"kairos-net-vpn\n"


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        (PluginChanges(added=VPN, dropped=VPN), "Remove one of them"),
        (PluginChanges(added=frozenset({"kairos-images"})), "lacks the plugin kairos-images"),
        (PluginChanges(dropped=frozenset({"kairos-fleet"})), "upgrades need the plugin"),
    ],
)
def test_an_impossible_choice_is_refused(release, tmp_path, changes, problem):
    with pytest.raises(KairosError, match=problem):
        changes.write(*release, tmp_path)


def test_a_plugin_is_named_by_its_distribution_or_by_the_end_of_it():
    words = ["vpn", "net_vpn", "Kairos-Net-VPN", "ups"]
    assert named_plugins(words, (), INVENTORIES, INVENTORIES) == {*VPN, "acme-ups"}
    assert named_plugins(["acme-ups"], (), [], INVENTORIES) == {"acme-ups"}
    with pytest.raises(KairosError, match=r"'kairos-vnp'.*kairos-net-vpn"):
        named_plugins(["kairos-vnp"], (), INVENTORIES, INVENTORIES)
    with pytest.raises(KairosError, match="several plugins are called 'vpn'"):
        named_plugins(["vpn"], ["acme-vpn"], INVENTORIES, INVENTORIES)


def test_a_choice_keeps_what_the_archive_already_drops(release, tmp_path):
    (tmp_path / "first").mkdir()
    first = PluginChanges(dropped=frozenset({*VPN, "acme-ups"})).write(*release, tmp_path / "first")
    _, path = PluginChanges(added=VPN).write(*first, tmp_path)
    with tarfile.open(path) as archive:
        assert archive.extractfile("kairos/WITHOUT").read() == b"acme-ups\n"


def test_a_worker_has_no_say_in_the_choice(release, monkeypatch):
    master = {"name": "a", "install": "archive", "plugins": ["kairos-fleet"], "omitted_plugins": ["acme-old"]}
    worker = {"name": "b", "install": "archive", "plugins": ["shares", "acme-old"], "omitted_plugins": ["acme-fan"]}
    inventories = {"a": master, "b": worker | {"plugin_versions": {"acme-fan": "99"}}}
    machines = [Machine(peer=name, name=name, is_master=name == "a") for name in inventories]
    client = SimpleNamespace(api={"inventory": inventories}, machines=lambda: machines)
    monkeypatch.setattr(upgrade_agent, "archive_for_upgrade", lambda _, given, without: (given, [" ".join(without)]))
    with click.Context(upgrade_agent.agent):
        _, plan = upgrade_agent._with_choice(client, dict([release]), (), ("shares",))
    assert plan == ["acme-old kairos-shares", "Plugins to drop: kairos-shares"]


def test_the_plan_names_each_difference_between_the_archive_and_the_machines():
    kept, omitted = PluginChanges().describe(VPN, INVENTORIES)
    assert kept.endswith("lacks them: acme-ups")
    assert omitted.endswith("NAME): kairos-net-vpn")


def test_a_plugin_is_downgraded_only_on_request(release):
    archive, _ = release
    *others, newer = [{"name": "pi", "plugin_versions": {"acme-fan": each}} for each in ("1.8", "1.9+ff", "?", "1.10")]
    PluginChanges().refuse_downgrade(archive, [*INVENTORIES, *others])
    with pytest.raises(OperationError, match=r"pi has the plugin acme-fan 1\.10, .* --with-plugin acme-fan"):
        PluginChanges().refuse_downgrade(archive, [*others, newer])
    PluginChanges(added=frozenset({"acme-fan"})).refuse_downgrade(archive, [newer])
