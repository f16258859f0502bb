"""Tests the pods, network, DNS, storage and Ingress of a cluster. It adds a command, and nothing to the agent."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Register, hookimpl

if TYPE_CHECKING:
    import click


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("cluster.test", lambda: import_module("kairos_cluster_test.command").command)
