"""A suggested command gets the cluster's name, unless it acts on one machine."""

import pytest

from kairos_app.cli.suggested_commands import with_cluster


@pytest.mark.parametrize(
    "text",
    [
        "@status",
        "See: @doctor --all, or @logs node-1",
        "  -> @node remove 12ab && @rotate",
        "the output of `@get-kubeconfig`",
        "To skip it, run @rollout skip node-2\n  @rollout resume",
        "first: kairos status --cluster other, then: @status",
        "on that machine, run: sudo kairos doctor, and then: kairos engine stop",
        "the cluster kairos is ready; see /etc/kairos and shop.kairos now",
    ],
)
def test_only_commands_for_a_cluster_select_it(text):
    assert with_cluster(text.replace("@", "kairos "), "prod") == text.replace("@", "kairos --cluster prod ")


def test_a_name_that_a_shell_would_interpret_is_left_out():
    assert with_cluster("kairos status", "a; reboot") == "kairos status"
