from __future__ import annotations

from typing import Any

import pytest
from kairos_engine_k3s.release import (
    asset_url,
    assets_of,
    channel_url,
    checked_channel,
    checked_mirror_url,
    checked_version,
    parse_channel,
    parse_sums,
    parse_version,
)
from kairos_engine_k3s.settings import Install
from pydantic import ValidationError

ONE, OTHER = "a" * 64, "0123456789abcdef" * 4


@pytest.mark.parametrize(
    ("machine", "program", "sums"),
    [
        ("x86_64", "k3s", "sha256sum-amd64.txt"),
        ("aarch64", "k3s-arm64", "sha256sum-arm64.txt"),
        ("armv7l", "k3s-armhf", "sha256sum-arm.txt"),
        ("s390x", "k3s-s390x", "sha256sum-s390x.txt"),
        ("riscv64", "k3s-riscv64", "sha256sum-riscv64.txt"),
    ],
)
def test_asset_names_match_the_k3s_releases(machine: str, program: str, sums: str) -> None:
    assets = assets_of(machine)
    assert (assets.program, assets.sums) == (program, sums)


def test_the_smallest_image_archive_is_preferred() -> None:
    assert assets_of("armv7l").images == (
        "k3s-airgap-images-arm.tar.zst",
        "k3s-airgap-images-arm.tar.gz",
        "k3s-airgap-images-arm.tar",
    )


@pytest.mark.parametrize("base", ["https://mirror.example/k3s", "https://mirror.example/k3s/"])
def test_mirror_urls_use_the_same_layout_as_github_releases(base: str) -> None:
    assert asset_url(base, "v1.31.4+k3s1", "k3s") == "https://mirror.example/k3s/v1.31.4%2Bk3s1/k3s"
    assert channel_url(base, "stable") == "https://mirror.example/k3s/stable"


def test_a_sha256sum_file_is_parsed_and_other_lines_are_ignored() -> None:
    text = f"{ONE}  k3s\n{OTHER.upper()} *./k3s-arm64\n\n<html>\n{ONE}\nabc  k3s-armhf\n"
    assert parse_sums(text) == {"k3s": ONE, "k3s-arm64": OTHER}


@pytest.mark.parametrize(
    "answer",
    [
        "https://github.com/k3s-io/k3s/releases/tag/v1.31.4+k3s1",
        "https://github.com/k3s-io/k3s/releases/tag/v1.31.4%2Bk3s1",
        "https://mirror.example/v1.31.4+k3s1?a=b#c",
        "v1.31.4+k3s1\n",
    ],
)
def test_a_release_channel_may_return_the_version_as_a_url_or_text(answer: str) -> None:
    assert parse_channel(answer) == "v1.31.4+k3s1"


@pytest.mark.parametrize(
    "answer", ["", "https://update.k3s.io/v1-release/channels/stable", "<html>", "https://[", "v1.31.4+k3s1/../../etc"]
)
def test_a_channel_response_without_a_version_parses_to_none(answer: str) -> None:
    assert parse_channel(answer) is None


def test_the_version_is_extracted_without_the_commit_hash() -> None:
    assert parse_version("v1.31.4+k3s1 (a562d090)") == "v1.31.4+k3s1"
    assert parse_version("") == ""


@pytest.mark.parametrize("version", ["", "v1.31.4+k3s1", "v1.32.1-rc2+k3s1", "v1.31.4+k3s1-custom"])
def test_k3s_release_names_are_accepted_as_the_version_setting(version: str) -> None:
    assert checked_version(version) == version


@pytest.mark.parametrize("version", ["v1.31.4+k0s.0", "v1.31", "stable", "v1.31.4+k3s1/..", "../x"])
def test_an_invalid_version_is_rejected_with_an_example(version: str) -> None:
    with pytest.raises(ValueError, match=r"is not a valid k3s version.*v1\.36\.3\+k3s1"):
        checked_version(version)


def test_a_release_channel_name_must_be_a_single_word() -> None:
    for channel in ("", "stable", "latest", "v1.31", "testing"):
        assert checked_channel(channel) == channel
    for wrong in ("v1.31.4+k3s1", "a/b", "..", " "):
        with pytest.raises(ValueError, match="is not a valid k3s channel"):
            checked_channel(wrong)


@pytest.mark.parametrize(
    "place", ["https://mirror.example:8443/k3s", "http://10.0.0.1", "file:///mnt/usb/k3s", "file://localhost/mnt", ""]
)
def test_a_mirror_url_may_use_https_http_or_file(place: str) -> None:
    assert checked_mirror_url(place) == place


@pytest.mark.parametrize(
    "place",
    ["ftp://mirror", "/mnt/usb", "https://", "file://host/mnt", "https://m/?key=1", "https://m/#x", "http://a b"],
)
def test_unsupported_mirror_urls_are_rejected(place: str) -> None:
    with pytest.raises(ValueError, match="expected an https, http or file URL"):
        checked_mirror_url(place)


def test_a_mirror_url_with_credentials_is_refused_without_showing_them() -> None:
    with pytest.raises(ValueError, match="login") as caught:
        checked_mirror_url("https://me:hidden-word@mirror.example")
    assert "hidden-word" not in str(caught.value)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"version": "v1.31.4+k3s1", "channel": "stable"}, "cannot both be set; set one"),
        ({"version": "latest"}, "is not a valid k3s version"),
        ({"url": "ftp://mirror.example"}, "expected an https, http or file URL"),
    ],
)
def test_settings_that_contradict_each_other_are_refused(values: dict[str, Any], message: str) -> None:
    with pytest.raises(ValidationError, match=message):
        Install.checked(values)


@pytest.mark.parametrize("version", ["1.31.4+k3s1", "v1.31.4", "1.31.4", "v1.31.4-k3s1", "V1.31.4%2Bk3s1"])
def test_a_short_version_gets_its_full_name(version: str) -> None:
    assert checked_version(version) == "v1.31.4+k3s1"
