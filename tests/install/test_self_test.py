"""A new version of Kairos refuses a machine whose Kubernetes it does not support, whichever version installs it."""

from functools import partialmethod

import kairos_engine_k3s
import pytest
from kairos_engine_k3s.launch import HOME

from kairos_app.install.self_test import self_test
from kairos_core import EngineError
from kairos_sdk.service.installed_files import Disk


def test_the_self_test_fails_only_where_kairos_runs_a_k3s_before_1_31(tmp_path, monkeypatch):
    def install(version):
        program.write_text(f"#!/bin/sh\necho 'k3s version {version} (1a2b3c4d)'\n")
        program.chmod(0o755)

    engine = kairos_engine_k3s.K3sEngine
    monkeypatch.setattr(engine, "__init__", partialmethod(engine.__init__, root=tmp_path))
    program = tmp_path / "usr/local/bin/k3s"
    program.parent.mkdir(parents=True)
    install("v1.30.14+k3s2")
    assert list(self_test())[-1] == "opened a TLS stream"
    Disk(HOME, tmp_path).remember(service="k3s")
    with pytest.raises(EngineError, match=r"not v1\.30\.14\+k3s2, which this machine runs\. First upgrade Kubernetes"):
        list(self_test())
    install("v1.31.0+k3s1")
    assert list(self_test())[-1] == "opened a TLS stream"
