"""When the command prints its result."""

import json

import pytest
from kairos_cluster_test import command, manifests
from kairos_cluster_test.checks import Checks
from kairos_cluster_test.namespace import Namespace
from kairos_cluster_test.survey import Survey

from kairos_sdk.kubernetes.client import KubernetesClient
from tests.kubernetes.without_tls import api_server


@pytest.fixture
def run_test(tmp_path, monkeypatch, capsys):
    """Return a function that runs a test without checks, and returns its output before and after the cleanup."""

    async def run(*, left, as_json):
        printed = []

        async def find_nothing(_client, lan):
            return Survey(nodes={}, skipped={}, ingress_class=None, lan=lan)

        async def check_nothing(_checks):
            pass

        async def delete(_namespace):
            printed.append(capsys.readouterr().out)
            return left

        monkeypatch.setattr(command, "survey_cluster", find_nothing)
        monkeypatch.setattr(Checks, "run", check_nothing)
        monkeypatch.setattr(Namespace, "delete", delete)
        monkeypatch.setattr(command, "on_signals", lambda *_: None)
        client = KubernetesClient(kubeconfig, manifests.OWNER)
        options = manifests.Options(image="images.invalid/busybox", timeout=1)
        report = await command._test(client, {}, options, may_choose_image=False, as_json=as_json)
        assert bool(report.failures) == bool(left)
        return *printed, capsys.readouterr().out

    with api_server(tmp_path) as kubeconfig:
        yield run


async def test_the_table_is_printed_before_the_cleanup(run_test):
    before, after = await run_test(left="", as_json=False)
    assert before.endswith("The test has passed.\n")
    assert after == ""


async def test_a_failed_cleanup_follows_the_table(run_test):
    _, after = await run_test(left="the volume is left", as_json=False)
    assert after.startswith("CLEANUP failed: the volume is left\n  Fix: Run: kubectl delete namespace kairos-test-")


async def test_json_is_one_document_that_includes_the_cleanup(run_test):
    before, after = await run_test(left="the volume is left", as_json=True)
    assert before == ""
    assert [each["check"] for each in json.loads(after)["failures"]] == ["cleanup"]
