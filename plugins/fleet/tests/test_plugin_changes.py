"""`kairos upgrade agent --with-plugin` and `--without-plugin` make another build of the archive."""

import io
import tarfile

import pytest
from kairos_fleet.agent.archive import read_archive
from kairos_fleet.agent.plugin_changes import PluginChanges, find_plugins
from kairos_fleet.errors import FleetError
from kairos_fleet.files import file_digest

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
    added, path = PluginChanges(added=VPN).write(*release, tmp_path)
    dropped, _ = PluginChanges(dropped=VPN).write(*release, tmp_path)
    assert len({release[0].build, added.build, dropped.build}) == 3
    assert PluginChanges(added=VPN).write(*release, tmp_path)[0] == added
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
    with pytest.raises(FleetError, match=problem):
        changes.write(*release, tmp_path)


def test_a_plugin_is_named_by_its_distribution_or_by_the_end_of_it():
    assert find_plugins(["vpn", "net_vpn", "Kairos-Net-VPN", "ups"], (), INVENTORIES) == {*VPN, "acme-ups"}
    with pytest.raises(FleetError, match=r"'kairos-vnp'.*kairos-net-vpn"):
        find_plugins(["kairos-vnp"], (), INVENTORIES)


def test_the_plan_names_each_difference_between_the_archive_and_the_machines():
    kept, omitted = PluginChanges().describe(VPN, INVENTORIES)
    assert kept.endswith("lacks them: acme-ups")
    assert omitted.endswith("NAME): kairos-net-vpn")


def test_a_plugin_is_downgraded_only_on_request(release):
    archive, _ = release
    *others, newer = [{"name": "pi", "plugin_versions": {"acme-fan": each}} for each in ("1.8", "1.9+ff", "?", "1.10")]
    PluginChanges().refuse_downgrade(archive, [*INVENTORIES, *others])
    with pytest.raises(FleetError, match=r"pi has the plugin acme-fan 1\.10, .* --with-plugin acme-fan"):
        PluginChanges().refuse_downgrade(archive, [*others, newer])
    PluginChanges(added=frozenset({"acme-fan"})).refuse_downgrade(archive, [newer])
