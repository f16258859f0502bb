"""Finds out whether this node lacks the node-local load balancer that its cluster has turned on.

k0s points kube-proxy and konnectivity at that balancer at once. But a node starts it only if the worker profile has
it when k0s starts, and even the controller that turns it on may read its profile too early.
Source: docs/nllb.md, cmd/worker/worker.go and pkg/component/worker/config/loader.go of k0sproject/k0s.
"""

from __future__ import annotations

import asyncio
import json
import re

from kairos_core.kubernetes.credentials import read_kubeconfig
from kairos_engine_k0s.binary import program_version
from kairos_engine_k0s.health import kubeconfig_in_use
from kairos_engine_k0s.launch import Launch, parsed_yaml
from kairos_engine_k0s.reserve import cached_profile
from kairos_sdk.engine.health import ask_server
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import value_at


def lacks_balancer(disk: Disk, launch: Launch) -> bool:
    """Return True if the masters are configured for the balancer, and k0s has started without it. Blocks.

    Of the masters, only the first can be older than the balancer.
    """
    if not (launch.spec.has_balancer and launch.runs_pods) or (launch.is_controller and not launch.is_first):
        return False
    in_use = cached_profile(disk, launch)
    return bool(in_use) and not _has_balancer(parsed_yaml(in_use))


async def would_start_balancer(disk: Disk, program: str, launch: Launch) -> bool:
    """Return True if this node's profile in the cluster has the balancer by now. Raises EngineError."""
    minor = re.search(r"v(\d+\.\d+)", await program_version(program))
    if minor is None:
        return False
    name = f"worker-config-{argument_value(launch.arguments, 'profile') or 'default'}-{minor[1]}"
    try:
        credentials = await asyncio.to_thread(read_kubeconfig, kubeconfig_in_use(disk, launch))
        _, text = await ask_server(credentials, f"/api/v1/namespaces/kube-system/configmaps/{name}", "application/json")
        return _has_balancer(json.loads(text))
    except OSError, ValueError:  # the next status asks again
        return False


def _has_balancer(profile: object) -> bool:
    """Read a worker profile, which has the same `data` in its ConfigMap and in k0s' copy on disk."""
    settings = parsed_yaml(str(value_at(profile, "data", "nodeLocalLoadBalancing")))
    return value_at(settings, "enabled") is True
