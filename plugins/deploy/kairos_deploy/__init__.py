"""The commands `deploy`, `init`, `fetch` and `build-archive`. Agents load this module too, so it imports little.

The steps of a deployment, in order:

    check the machines        preflight, facts
    choose the masters        masters, hardware, master_plan
    build the archives        archives, builder, kairos_supply, shipping
    copy the files            machine, k3s_supply
    prepare the machines      preflight, memory_cgroup
    install the service       remote.sh
    wait for Kubernetes       readiness
    offer more masters        masters, growth
    merge the kubeconfig      kubectl_access, bridge
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any

from kairos_core import Register, hookimpl
from kairos_core.interfaces.extension import Extension

if TYPE_CHECKING:
    import click


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("deploy", lambda: import_module("kairos_deploy.deploy_command").deploy)
    register("build-archive", lambda: import_module("kairos_deploy.build_command").build_archive)
    register("fetch", lambda: import_module("kairos_deploy.fetch_command").fetch)
    register("init", lambda: import_module("kairos_deploy.init_command").init)


@hookimpl
def register_actions(register: Register[Sequence[Any]]) -> None:
    register("deploy", lambda: import_module("kairos_deploy.dashboard_actions").ACTIONS)


@hookimpl
def register_extension(register: Register[Extension]) -> None:
    register("deploy", lambda: import_module("kairos_deploy.extension").DeployExtension())
