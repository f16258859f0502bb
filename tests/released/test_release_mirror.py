"""As with 0.7.0, an upgrade works although the cluster's mirror lacks the release, or only its machines reach it."""

import socket

import pytest
from kairos_fleet.client.release_upload import get_release, open_source

from kairos_core import load_engine
from kairos_sdk.engine.release_choice import InstallSettings, ReleaseChooser
from kairos_sdk.errors import OperationError

OLD, NEW = "v1.34.1+k3s1", "v1.34.3+k3s1"


@pytest.fixture
def origin(tmp_path, monkeypatch):
    """Return a function that says from which directory a release comes."""
    monkeypatch.delenv("KAIROS_K3S_URL", raising=False)
    upgrader = load_engine("k3s").upgrader()
    monkeypatch.setattr(upgrader, "url", str(tmp_path / "server"))
    for place, version in (("mirror", OLD), ("server", OLD), ("server", NEW)):
        (tmp_path / place / version).mkdir(parents=True)
        (tmp_path / place / version / "k3s").write_text(place)

    def origin(version, mirror=str(tmp_path / "mirror"), place=None):
        releases = ReleaseChooser(upgrader, InstallSettings(url=mirror), place=place)
        source = open_source(releases, upgrader, version, ["amd64"], tmp_path)
        _, files = get_release(source, upgrader, version, ["amd64"], images=False)
        return files["amd64"]["k3s"].path.read_text()

    return origin


def test_the_mirror_comes_first(origin, capsys):
    assert origin(OLD) == "mirror"
    assert capsys.readouterr().err == ""


def test_a_release_that_the_mirror_lacks_comes_from_the_engines_server(origin, capsys):
    assert origin(NEW) == "server"
    assert "instead of the cluster's mirror" in capsys.readouterr().err


def test_so_does_one_whose_mirror_does_not_answer(origin):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert origin(NEW, f"http://127.0.0.1:{closed.getsockname()[1]}") == "server"


def test_a_place_that_the_command_names_is_never_replaced(origin, tmp_path):
    with pytest.raises(OperationError, match="has no k3s"):
        origin(NEW, place=str(tmp_path / "mirror"))
