"""Versions are read and ordered in one way."""

from itertools import pairwise

import pytest

from kairos_core.version import is_older, release_order, version_numbers


@pytest.mark.parametrize("text", ["0.10.2", "v0.10.2", "0.10.2.dev3+g12ab34", "0.10.2-5f3a9c", "v0.10.2-rc1+k3s2"])
def test_the_numbers_of_a_version_ignore_its_suffix(text):
    assert version_numbers(text) == (0, 10, 2)


@pytest.mark.parametrize("text", ["", "unknown", "v1.34", "9" * 5000 + ".0.0"], ids=lambda text: text[:9])
def test_a_text_that_names_no_release_is_neither_older_nor_newer(text):
    assert version_numbers(text) == release_order(text) == ()
    assert not is_older(text, "v1.34.1")
    assert not is_older("v1.34.1", text)


@pytest.mark.parametrize(
    "releases",
    [
        ("v1.9.9+k3s1", "v1.34.9+k3s2", "v1.34.9+k3s10", "v1.34.10+k3s1"),
        ("v1.35.0-rc1+k3s1", "v1.35.0-rc2+k3s1", "v1.35.0+k3s1", "v1.35.0-rc1+k3s2", "v1.35.0+k3s2"),
        ("v1.35.0-rc.1+k0s.0", "v1.35.0+k0s.0", "v1.35.0+k0s.1"),
        ("v1.35.0+rke2r2", "v1.35.0+rke2r10"),
    ],
)
def test_releases_are_ordered_by_version_then_build_then_candidate(releases):
    for older, newer in pairwise(releases):
        assert is_older(older, newer)
        assert not is_older(newer, older)
