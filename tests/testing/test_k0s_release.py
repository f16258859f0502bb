"""Releases of k0s are downloaded from a server with the layout of the official ones."""

import hashlib
import json
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from kairos_testing.kubernetes.k0s_release import ARCHITECTURE, K0sRelease, download_k0s
from kairos_testing.lab import LabError

STABLE = "v1.36.3+k0s.2"
OLDER = "v1.35.10+k0s.1"
LISTED = ("head", STABLE, "v1.36.2+k0s.0", "v1.35.11-rc.0+k0s.0", OLDER, "v1.35.10+k0s.0", "v1.35.9+k0s.0")
FILES = {
    STABLE: (f"k0s-{STABLE}-{ARCHITECTURE}", f"k0s-airgap-bundle-{STABLE}-linux-{ARCHITECTURE}.tar"),
    OLDER: (f"k0s-{OLDER}-{ARCHITECTURE}", f"k0s-airgap-bundle-{OLDER}-{ARCHITECTURE}"),
}


@pytest.fixture
def site(tmp_path):
    site = tmp_path / "site"
    for version, names in FILES.items():
        (site / version).mkdir(parents=True)
        lines = []
        for name in (*names, f"k0s-{version}-amd64.exe"):
            (site / version / name).write_text(name)
            lines.append(f"{hashlib.sha256(name.encode()).hexdigest()} *{name}\n")
        (site / version / "sha256sums.txt").write_text("".join(lines))
    (site / "stable.txt").write_text(f"{STABLE}\n")
    (site / "versions.json").write_text(json.dumps([{"version": each, "aliases": []} for each in LISTED]))
    return site


@pytest.fixture
def download(site, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        url = f"http://127.0.0.1:{server.server_port}"
        yield partial(download_k0s, releases_url=url, docs_url=url)
        server.shutdown()


def test_the_stable_release_and_the_last_of_the_previous_minor_version_are_downloaded_once(download):
    reports = []
    directories = download(lambda *report: reports.append(report))
    assert [{path.read_text() for path in each.glob("k0s-*")} for each in directories] == [*map(set, FILES.values())]
    size = len(FILES[OLDER][1])
    assert reports[-1] == (size, size)
    assert download(lambda *_: pytest.fail("downloaded again")) == directories


@pytest.mark.parametrize(
    ("name", "content", "error"),
    [
        ("stable.txt", "<html>Log in</html>", "names no release of k0s"),
        ("versions.json", STABLE, "lists no minor version before"),
        (f"{OLDER}/sha256sums.txt", "", "lacks k0s-v1.35"),
        (f"{OLDER}/{FILES[OLDER][1]}", "cut off", "is damaged"),
    ],
)
def test_a_wrong_file_is_reported_and_not_cached(download, site, name, content, error):
    right = (site / name).read_text()
    (site / name).write_text(content)
    with pytest.raises(LabError, match=error):
        download()
    (site / name).write_text(right)
    assert {path.read_text() for path in download()[1].glob("k0s-*")} == set(FILES[OLDER])


def test_an_incomplete_directory_is_refused_with_the_names_of_the_missing_files(tmp_path):
    with pytest.raises(LabError, match="needs the files k0s-VERSION-"):
        K0sRelease.read(tmp_path)
    (tmp_path / FILES[OLDER][0]).touch()
    with pytest.raises(LabError, match="lacks k0s-airgap-bundle-v1"):
        K0sRelease.read(tmp_path)
