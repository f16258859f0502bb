"""Test fixtures: k0s join tokens, and fake machines. Each machine is a directory that contains the fake k0s."""

from __future__ import annotations

import asyncio
import base64
import gzip
import json
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from kairos_engine_k0s import ControllerSettings, K0sEngine, WorkerSettings
from kairos_engine_k0s.launch import HOME

from kairos_core import Attachment, Engine, EngineStatus, Join, NodePlan, Role, SecretStr
from kairos_sdk.service.child_process import ChildProcess
from kairos_testing.k0s import install_fake_k0s
from kairos_testing.machines import STATE_TIMEOUT, EngineMachine, in_directories, machines


def make_token(user: str, server: str, secret: str = "abcdef.0123456789abcdef", authority: str = "PEM\n") -> str:
    """Return a join token in k0s' format."""
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {
                "name": "k0s",
                "cluster": {
                    "server": server,
                    "certificate-authority-data": base64.b64encode(authority.encode()).decode(),
                },
            }
        ],
        "users": [{"name": user, "user": {"token": secret}}],
    }
    return base64.b64encode(gzip.compress(yaml.safe_dump(document).encode(), mtime=0)).decode()


@pytest.fixture(name="make_token")
def _make_token() -> Callable[..., str]:
    return make_token


class Machine(EngineMachine):
    """A machine whose k0s is restarted quickly when it exits."""

    SERVICE = "k0scontroller"

    def engine(self, *arguments: str, **spec: Any) -> K0sEngine:
        """Return a k0s engine with extra arguments, and with extra keys in the `spec` section of k0s.yaml."""
        own = (f"'--kubelet-extra-args=--healthz-port={self.health}'", *arguments)
        return K0sEngine(
            ControllerSettings(args=own, config={"spec": spec | {"api": {"port": self.port, **spec.get("api", {})}}}),
            WorkerSettings(args=own),
            root=self.root,
            supervisor=ChildProcess(HOME, self.root, back_off=(0.2,)),
        )

    def plan(self, role: Role, join: Join | None = None) -> NodePlan:
        return NodePlan(role, self.name, Attachment(node_ip=self.address), join=join)

    def redirected(self, join: Join, issuer: Machine) -> Join:
        """Rewrite another master's join tokens to use this master's port. The engine itself rewrites only the host."""
        tokens = json.loads(join.token.get_secret_value())
        for role in ("controller", "worker"):
            text = gzip.decompress(base64.b64decode(tokens[role])).decode().replace(f":{issuer.port}", f":{self.port}")
            tokens[role] = base64.b64encode(gzip.compress(text.encode())).decode()
        return Join(f"https://127.0.0.1:{self.port}", SecretStr(json.dumps(tokens)))

    @staticmethod
    async def says(engine: Engine, words: str) -> EngineStatus:
        """Wait until the status of an engine contains these words, and return it."""
        deadline = asyncio.get_running_loop().time() + STATE_TIMEOUT
        while words not in (status := await engine.status()).message:
            assert asyncio.get_running_loop().time() < deadline, f"{status.state}: {status.message}"
            await asyncio.sleep(0.1)
        return status


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[Callable[[str], Machine]]:
    """Create machines, and stop their k0s processes after the test."""
    async with machines(in_directories(tmp_path, Machine, install_fake_k0s)) as make:
        yield make
