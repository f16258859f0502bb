"""A version, a minor version or a channel becomes a release and its place, with a mirror on loopback."""

import pytest

from kairos_core import KairosError, load_engine
from kairos_sdk.engine.release_choice import Choice, InstallSettings, ReleaseChooser, UnknownVersionError
from kairos_testing.releases import served

K3S = load_engine("k3s").upgrader()
OLD, PATCH, NEW = "v1.34.9+k3s1", "v1.34.10+k3s1", "v1.35.2+k3s1"


@pytest.fixture
def server(monkeypatch):
    with served() as server:
        server.files |= {"/stable": NEW.encode(), "/v1.34": OLD.encode(), "/v1.33": NEW.encode()}
        monkeypatch.delenv("KAIROS_K3S_URL", raising=False)
        monkeypatch.setenv("KAIROS_K3S_CHANNEL_URL", server.url)
        yield server


@pytest.mark.parametrize(
    ("requested", "choice"),
    [
        ("1.34.9", Choice(OLD)),
        ("v1.34.9-k3s1", Choice(OLD)),
        ("v1.35.0-rc1+k3s1", Choice("v1.35.0-rc1+k3s1")),
        ("1.34", Choice(OLD, "the channel v1.34")),
        ("v1.34", Choice(OLD, "the channel v1.34")),
        ("stable", Choice(NEW, "the channel stable")),
        (None, Choice(NEW, "the channel stable")),
    ],
)
def test_only_a_channel_or_a_minor_version_is_looked_up(server, requested, choice):
    assert (ReleaseChooser(K3S).choose(requested), bool(server.asked)) == (choice, bool(choice.origin))


@pytest.mark.parametrize(
    ("requested", "message"),
    [
        ("v1.34.x", "is not a valid k3s version"),
        ("../stable", "is not a valid k3s version"),
        ("v1.34.9+k0s.0", "is not a valid k3s version"),
        ("nightly", "404"),
        ("v1.33", "of another minor version"),
    ],
)
def test_a_request_without_a_release_is_refused(server, requested, message):
    with pytest.raises(KairosError, match=message):
        ReleaseChooser(K3S).choose(requested)


def test_without_a_request_the_newest_known_version_wins_over_a_channel(server):
    assert ReleaseChooser(K3S, InstallSettings(version=OLD)).choose(None, known=("", PATCH)) == Choice(PATCH)
    assert ReleaseChooser(K3S, InstallSettings(channel="v1.34")).choose(None, known=("",)).version == OLD


def test_an_option_wins_over_the_environment_which_wins_over_the_settings(server, monkeypatch):
    settings = InstallSettings(url="http://settings")
    assert (ReleaseChooser(K3S).place, ReleaseChooser(K3S, settings).place) == (K3S.url, "http://settings")
    monkeypatch.setenv("KAIROS_K3S_URL", "http://variable")
    assert ReleaseChooser(K3S, settings).place == "http://variable"
    assert ReleaseChooser(K3S, settings, mirror="http://option").place == "http://option"
    assert ReleaseChooser(K3S, settings, mirror="http://option", place="http://from").place == "http://from"
    assert ReleaseChooser(load_engine("k0s").upgrader()).mirror == ""


def test_a_directory_answers_for_a_minor_version_without_a_server(server, tmp_path):
    for version in (OLD, PATCH, NEW):
        (tmp_path / version).mkdir()
    releases = ReleaseChooser(K3S, place=str(tmp_path))
    assert releases.choose("1.34") == Choice(PATCH, str(tmp_path))
    with pytest.raises(KairosError, match=r"has no release of v1\.33, only v1\.34\.9"):
        releases.choose("1.33")
    with pytest.raises(UnknownVersionError):
        releases.choose(None)
    assert server.asked == []
    assert ReleaseChooser(K3S, mirror=tmp_path.as_uri()).choose("1.34").version == OLD, "this mirror has channels"


@pytest.mark.parametrize("option", ["place", "mirror", "channel_url"])
@pytest.mark.parametrize(
    "url",
    ["http://me:hunter2@127.0.0.1:1", "me:hunter2@mirror/k3s", "file://me:hunter2@/", "http://127.0.0.1:1?hunter2"],
)
def test_a_url_with_a_password_is_refused_and_not_quoted(server, option, url):
    with pytest.raises(KairosError, match="netrc") as raised:
        ReleaseChooser(K3S, **{option: url}).choose("stable")
    assert "hunter2" not in str(raised.value)


def test_kubeadm_has_the_channels_of_kubernetes_and_k0s_has_none(server):
    server.files |= {"/stable-1.34.txt": b"v1.34.9\n", "/stable.txt": b"v1.35.2"}
    releases = ReleaseChooser(load_engine("kubeadm").upgrader(), channel_url=server.url)
    assert [releases.choose(each).version for each in ("1.34", "stable")] == ["v1.34.9", "v1.35.2"]
    with pytest.raises(KairosError, match="look up the exact version"):
        ReleaseChooser(load_engine("k0s").upgrader()).choose("1.34")
