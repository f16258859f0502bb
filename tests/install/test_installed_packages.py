"""Which directories count as installed packages."""

from kairos_app.install.third_party import installed_packages


def test_the_remains_of_a_removed_package_are_ignored(tmp_path):
    (tmp_path / "gone-1.dist-info").mkdir()
    (tmp_path / "here-2.dist-info").mkdir()
    (tmp_path / "here-2.dist-info/METADATA").write_text("Name: here\nVersion: 2\n")
    assert [(each.name, each.version) for each in installed_packages([tmp_path])] == [("here", "2")]
