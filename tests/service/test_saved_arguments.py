"""Each engine can return to the arguments that a previous agent has saved."""

import pytest
from kairos_engine_k0s.engine import K0sEngine
from kairos_engine_k0s.settings import ControllerSettings
from kairos_engine_k3s import K3sEngine, ServerSettings
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_engine_kubeadm.settings import KubeadmSettings

from kairos_core import SecretStr
from kairos_testing.engines import PLAN
from kairos_testing.supervisors import FakeSupervisor

CONFIG = {"spec": {"api": {"sans": ["api.example"], "port": 7443}}}


@pytest.mark.parametrize(
    ("engine", "working"),
    [
        (K3sEngine, ServerSettings(args=("--disable=traefik",), env={"A": SecretStr("b")}, embedded_registry=True)),
        (K0sEngine, ControllerSettings(args=("--debug",), config=CONFIG)),
        (KubeadmEngine, KubeadmSettings(kubelet_args=("--max-pods=50",))),
    ],
)
def test_saved_arguments_reproduce_the_start_configuration_of_an_engine(engine, working, tmp_path):
    old, new = (engine(each, root=tmp_path, supervisor=FakeSupervisor()) for each in (working, type(working)()))
    assert new.preview(PLAN) != old.preview(PLAN)
    new.use_arguments(old.arguments())
    assert (new.preview(PLAN), new.arguments()) == (old.preview(PLAN), old.arguments())
