"""`kairos https trust` reaches each browser's real NSS database, or says that it has not."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from kairos_apps import browser_databases, https
from kairos_apps.authority import Authority

from kairos_core import ControlError, Identity

ROOT = Authority.root(Identity(b"o" * 32)).certificate
SNAP = "snap/chromium/current/.local/share/pki/nssdb"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    (tmp_path / "bin").mkdir()
    # In a session of its own, certutil cannot ask for a password on the terminal that runs the tests.
    (tmp_path / "bin/certutil").write_text(
        f'#!/bin/sh\nexec {shutil.which("setsid")} -w {shutil.which("certutil")} "$@"'
    )
    (tmp_path / "bin/certutil").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "my-data"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "my-config"))
    monkeypatch.setattr(browser_databases, "SNAP_PROGRAMS", tmp_path / "snap-bin")
    monkeypatch.setattr(browser_databases, "FLATPAKS", tmp_path / "flatpaks")
    monkeypatch.setattr(https, "_root", lambda _: ROOT)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def create(directory, password=""):
    os.makedirs(directory)
    Path("password").write_text(f"{password}\n")
    subprocess.run(["certutil", "-N", "-d", f"sql:{directory}", "-f", "password"], check=True)


def is_trusted(directory):
    return (
        b"C,," in subprocess.run(["certutil", "-L", "-d", f"sql:{directory}"], capture_output=True, check=True).stdout
    )


def run(*arguments):
    return CliRunner().invoke(https.group, arguments)


def test_the_databases_of_browsers_are_found_but_not_those_of_other_applications(home):
    browsers = (
        SNAP,
        "snap/brave/current/.pki/nssdb",
        "snap/firefox/common/.mozilla/firefox/a.default",
        ".var/app/com.google.Chrome/.pki/nssdb",
        ".var/app/org.chromium.Chromium/data/pki/nssdb",
        ".var/app/org.mozilla.firefox/config/mozilla/firefox/a.default",
        ".var/app/io.gitlab.librewolf-community/.librewolf/a.default",
        ".mozilla/firefox-esr/a.default",
        "my-config/mozilla/firefox/a.default",
        "my-data/pki/nssdb",
        "elsewhere/work",
    )
    for name in (*browsers, "snap/slack/current/.pki/nssdb", ".var/app/com.ledger.Live/.pki/nssdb"):
        (home / name).mkdir(parents=True)
        (home / name / "cert9.db").touch()
    (home / ".mozilla/firefox-esr/profiles.ini").write_text(f"[Profile1]\nIsRelative=0\nPath={home}/elsewhere/work\n")
    found = browser_databases.find_browsers()
    assert found.databases.keys() == {home / name for name in browsers}
    assert found.unreached == []


def test_a_browser_without_a_database_is_named_and_the_advice_works(home):
    (home / "snap-bin").mkdir()
    (home / "snap-bin/chromium").touch()
    (home / "bin/chromium-browser").touch(0o755)  # Ubuntu's script that starts the snap
    said = run("trust").output
    assert "the snap chromium has no certificate database yet" in said
    assert "Added" not in said
    create(SNAP)
    assert run("trust").output.startswith(f"Added the root certificate to {home / SNAP} (for the snap chromium).")
    assert is_trusted(SNAP)
    assert run("trust").output == ""


def test_an_ordinary_chrome_that_has_never_run_gets_a_database_beside_a_snap(home):
    create(SNAP)
    (home / "bin/google-chrome").touch(0o755)
    run("trust")
    assert is_trusted(".pki/nssdb")


def test_a_profile_with_a_password_fails_each_time_and_stops_no_other_profile():
    create(".mozilla/firefox/a", "sesame")
    create(".mozilla/firefox/b")
    for _ in range(2):
        error = run("trust").exception
        assert isinstance(error, ControlError)
        assert "firefox/a" in str(error)
    assert is_trusted(".mozilla/firefox/b")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_saved_certificate_removes_the_trust_also_after_powershell_has_encoded_it(encoding):
    create(SNAP)
    run("trust")
    assert run("certificate", "--output", "ca.crt").output == ""
    assert Path("ca.crt").read_bytes() == ROOT.encode()
    Path("ca.crt").write_text(ROOT, encoding, newline="\r\n")
    assert "Removed" in run("untrust", "ca.crt").output
    assert not is_trusted(SNAP)
