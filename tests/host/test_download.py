"""The downloader as any plugin uses it. The tests of the k3s engine cover resuming, retries and redirects."""

import hashlib

import pytest

from kairos_core import KairosError
from kairos_sdk.host.download import Downloader, DownloadError, Timeouts, TooLargeError
from kairos_sdk.host.partial_download import InvalidReleaseError
from kairos_sdk.host.releases import Release
from kairos_sdk.text import has_login

CONTENT = b"program" * 1000
DIGEST = hashlib.sha256(CONTENT).hexdigest()
ADVICE = "Check the URL."


@pytest.fixture
def url(tmp_path):
    (tmp_path / "release").write_bytes(CONTENT)
    return (tmp_path / "release").as_uri()


def test_a_file_is_kept_only_if_it_has_the_pinned_digest(url, tmp_path):
    Downloader("tool").file(url, tmp_path / "good", DIGEST, ADVICE)
    assert (tmp_path / "good").read_bytes() == CONTENT
    with pytest.raises(InvalidReleaseError, match="is damaged"):
        Downloader("tool").file(url, tmp_path / "bad", "0" * 64, ADVICE)
    assert not (tmp_path / "bad").exists()


def test_a_file_may_be_as_large_as_the_limit_but_no_larger(url, tmp_path):
    assert Downloader("tool").read(url, ADVICE, len(CONTENT)) == CONTENT
    with pytest.raises(TooLargeError, match="not a tool release file"):
        Downloader("tool").read(url, ADVICE, len(CONTENT) - 1)
    with pytest.raises(TooLargeError, match="too large for tool"):
        Downloader("tool", largest=len(CONTENT) - 1).file(url, tmp_path / "file", DIGEST, ADVICE)


def test_an_error_also_gives_its_reason_alone(url):
    with pytest.raises(DownloadError, match=ADVICE) as caught:
        Downloader("tool").read(f"{url}-missing", ADVICE)
    assert caught.value.reason == "No such file or directory"


@pytest.mark.parametrize("login", ["me:hunter2", "hunter2", "me:hunter2/x", "me:x@hunter2", "me:hunter2?x"])
def test_a_url_with_a_login_is_refused_without_showing_it(login, tmp_path):
    url = f"https://{login}@127.0.0.1:1/release"
    attempts = (
        lambda: Downloader("tool").read(url, ADVICE),
        lambda: Downloader("tool").file(url, tmp_path / "file", DIGEST, ADVICE),
        lambda: Release(url),
    )
    for attempt in attempts:
        with pytest.raises(KairosError, match="has a login") as caught:
            attempt()
        assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    "url", ["https://cdn/tool@v1/a", "https://cdn:8443/a@1", "http://[::1]:1/a@1", "file:///a:b@c"]
)
def test_an_at_sign_in_a_path_is_no_login(url):
    assert not has_login(url)


@pytest.mark.parametrize("proxy", ["http:/me:hunter2@127.0.0.1:1", "http://me:hunter2", "me:hunter2@127.0.0.1:1"])
def test_an_error_shows_neither_a_proxys_password_nor_a_token_in_the_query(proxy, monkeypatch):
    monkeypatch.setenv("https_proxy", proxy)
    monkeypatch.setenv("no_proxy", "unused.invalid")
    with pytest.raises(DownloadError) as caught:
        Downloader("tool", timeouts=Timeouts(pauses=())).read("https://mirror.invalid/a?token=hunter2", ADVICE)
    assert "hunter2" not in str(caught.value)
