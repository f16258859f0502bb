"""The downloader as any plugin uses it. The tests of the k3s engine cover resuming, retries and redirects."""

import hashlib

import pytest

from kairos_sdk.host.download import Downloader, DownloadError, TooLargeError
from kairos_sdk.host.partial_download import InvalidReleaseError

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
