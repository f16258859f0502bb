"""Fake machines for tests. Each machine is a directory that contains the fake k3s."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar

import pytest
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_k3s.launch import HOME

from kairos_core import Attachment, Join, NodePlan, Role, SecretStr
from kairos_sdk.service.child_process import ChildProcess
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.machines import EngineMachine, in_directories, machines
from kairos_testing.ports import free_port


@dataclass
class Machine(EngineMachine):
    """A machine whose k3s is restarted quickly when it exits."""

    SERVICE = "k3s"
    TOKEN: ClassVar[str] = "the-cluster-token"
    etcd_port: int = field(default_factory=free_port)

    def engine(self, *arguments: str, back_off: float = 0.2) -> K3sEngine:
        own = (f"--kubelet-arg=healthz-port={self.health}", *arguments)
        etcd = f"--etcd-arg=listen-client-urls=https://127.0.0.1:{self.etcd_port}"
        return K3sEngine(
            ServerSettings(args=(f"--https-listen-port={self.port}", etcd, *own)),
            AgentSettings(args=own),
            root=self.root,
            supervisor=ChildProcess(HOME, self.root, back_off=(back_off,)),
        )

    def plan(self, role: Role, join: Join | None = None) -> NodePlan:
        token = None if join else SecretStr(self.TOKEN)
        return NodePlan(role, self.name, Attachment(node_ip=self.address), cluster_token=token, join=join)


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[Callable[[str], Machine]]:
    """Create machines, and stop their k3s processes after the test."""
    async with machines(in_directories(tmp_path, Machine, install_fake_k3s)) as make:
        yield make
