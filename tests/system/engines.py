"""The selected engine of the acceptance tests. A test that lacks something is reported as not run."""

import asyncio
import os
from pathlib import Path

import pytest
from acceptance import KUBE_VIP

from kairos_testing.kubernetes import K3sRelease
from kairos_testing.kubernetes.ingress import install_traefik, until_traefik_runs
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import older_distribution, selected_distribution
from tests.system.real_cluster import TIMEOUT


async def distribution_with_addons():
    """Return the selected distribution for a test that needs storage or the Ingress."""
    distribution = await asyncio.to_thread(selected_distribution)
    if not isinstance(distribution, K3sRelease):
        return distribution
    if missing := {"local-storage", "servicelb", "traefik"}.difference(distribution.available_addons):
        pytest.skip(f"not run: {distribution.directory} lacks the images for {', '.join(sorted(missing))}")
    return distribution


async def provide_ingress(distribution, kubectl):
    """Wait for Traefik. Only k3s includes an ingress controller, so the others get that of the test kit."""
    if not isinstance(distribution, K3sRelease):
        await eventually(lambda: install_traefik(kubectl), TIMEOUT)
    await eventually(lambda: until_traefik_runs(kubectl), TIMEOUT)


async def two_versions():
    """Return the older distribution, and the selected one."""
    older = await asyncio.to_thread(older_distribution)
    if older is None:
        pytest.skip("not run: it needs an older release. Give its directory after that of the newer one")
    return older, await asyncio.to_thread(selected_distribution)


async def older_and_selected():
    """Return the older distribution and the selected one, or that one twice, for a test whose upgrade is optional."""
    selected = await asyncio.to_thread(selected_distribution)
    return await asyncio.to_thread(older_distribution) or selected, selected


def kube_vip_archive():
    if not os.environ.get(KUBE_VIP):
        pytest.skip("not run: it needs the image of kube-vip. Use: ./run test acceptance --kube-vip FILE")
    return Path(os.environ[KUBE_VIP])
