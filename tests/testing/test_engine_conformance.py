"""The conformance checks refuse an engine that breaks the contract. tests/system has the engines that pass."""

from pathlib import Path

import pytest

from kairos_core import Engine, EngineState, EngineStatus, NodePlan, SecretStr
from kairos_testing.engine_conformance import Conformance
from kairos_testing.engines import PLAN

KUBECONFIG = """
clusters: [{cluster: {server: "https://127.0.0.1:6443", certificate-authority-data: Q0E=}}]
users: [{user: {client-certificate-data: Q0VSVA==, client-key-data: S0VZ}}]
"""


class ReportsItsJoinPort(Engine):
    async def installed(self) -> str:
        return "v1"

    async def apply(self, plan: NodePlan) -> None:
        pass

    async def status(self) -> EngineStatus:
        return EngineStatus(EngineState.READY, kubeconfig=SecretStr(KUBECONFIG), port=9345)

    async def remove(self) -> None:
        pass


async def test_the_reported_port_must_be_that_of_the_kubeconfig(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="6443, not 9345"):
        await Conformance(ReportsItsJoinPort, PLAN, tmp_path, patience=1).run()
