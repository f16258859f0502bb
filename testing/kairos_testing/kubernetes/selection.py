"""The Kubernetes on which tests run, as environment variables select it. Calls block, and raise LabError."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from kairos_testing.kubernetes.distribution import Distribution, fetch_kubernetes, fetch_older_kubernetes
from kairos_testing.kubernetes.k0s_release import K0sRelease
from kairos_testing.kubernetes.k3s_release import K3sRelease
from kairos_testing.lab import LabError

ENGINE = "KAIROS_TEST_ENGINE"
RELEASE = "KAIROS_TEST_RELEASE"
OLDER_RELEASE = "KAIROS_TEST_OLDER_RELEASE"
OLDEST_RELEASE = "KAIROS_TEST_OLDEST_RELEASE"
RELEASES = (RELEASE, OLDER_RELEASE, OLDEST_RELEASE)

AnyDistribution = Distribution | K3sRelease | K0sRelease


def selected_distribution() -> AnyDistribution:
    """Return the release of $KAIROS_TEST_ENGINE in the directory $KAIROS_TEST_RELEASE, or upstream Kubernetes.

    As on a user's machines, k3s runs every add-on for which it has the images.
    """
    if _engine() == Distribution.engine:
        return fetch_kubernetes()
    if not os.environ.get(RELEASE):
        raise LabError(f"{ENGINE} is {_engine()}, so {RELEASE} must name the directory of a release")
    return _read(Path(os.environ[RELEASE]))


def older_distribution() -> AnyDistribution | None:
    """Return the version from which tests upgrade to the selected one, or None if there is none."""
    if _engine() == Distribution.engine:
        return fetch_older_kubernetes()
    directory = os.environ.get(OLDER_RELEASE)
    return _read(Path(directory)) if directory else None


def oldest_distribution() -> AnyDistribution | None:
    """Return the release before that of `older_distribution`, or None if there is none."""
    directory = os.environ.get(OLDEST_RELEASE)
    return _read(Path(directory)) if directory else None


def _engine() -> str:
    return os.environ.get(ENGINE) or Distribution.engine


def _read(directory: Path) -> AnyDistribution:
    if _engine() == K3sRelease.engine:
        release = K3sRelease.read(directory)
        return replace(release, addons=release.available_addons)
    if _engine() == K0sRelease.engine:
        return K0sRelease.read(directory)
    raise LabError(f"{ENGINE} is {_engine()!r}. Set it to k3s, k0s or kubeadm")
