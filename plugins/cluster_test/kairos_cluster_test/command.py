"""The command `kairos cluster test`."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from dataclasses import replace

import click
from click.core import ParameterSource

from kairos_app.api.client import ApiClient
from kairos_app.cli.examples import examples
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import print_json, say
from kairos_app.cli.progress import timeout_option
from kairos_cluster_test.checks import Checks
from kairos_cluster_test.manifests import OWNER, Options
from kairos_cluster_test.namespace import Namespace
from kairos_cluster_test.report import Check, Report
from kairos_cluster_test.survey import LanAddresses, read_lan_addresses, survey_cluster
from kairos_cluster_test.waiting import step
from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.retrying import RetryingClient
from kairos_sdk.system.event_loop import on_signals, run

IMAGE = "docker.io/library/busybox:1.37"

_EXAMPLES = {
    "kairos cluster test": "Test every node.",
    "kairos cluster test --image registry.example/busybox:1.37": "Pull BusyBox from your own registry.",
}


@click.command("test", epilog=examples(_EXAMPLES))
@click.option(
    "--image",
    default=IMAGE,
    metavar="IMAGE",
    help=f"The BusyBox for the pods.  [default: one that the nodes have, or else {IMAGE}]",
)
@timeout_option("2m", "How long to wait for each step.")
@api_option
@json_option
def command(image: str, timeout: float, api: str | None, as_json: bool) -> None:
    """Test pods, their network, DNS, storage and the Ingress.

    Starts a small pod on each node, in a new namespace, and deletes that namespace at the end. Names the node and the
    likely fix for each failure, and then exits with 1.
    """
    with closing(ApiClient(api)) as agent:
        client = RetryingClient(fetch_kubeconfig(agent, wait=timeout), OWNER)
        lan = read_lan_addresses(agent)
    may_choose = click.get_current_context().get_parameter_source("image") is ParameterSource.DEFAULT
    options = Options(image=image, timeout=timeout)
    try:
        report = run(_test(client, lan, options, may_choose_image=may_choose, as_json=as_json))
    except asyncio.CancelledError:
        raise click.Abort from None
    if report.failures:
        raise SystemExit(1)


async def _test(
    client: KubernetesClient, lan: LanAddresses, options: Options, *, may_choose_image: bool, as_json: bool
) -> Report:
    """Run the checks, and print the result. The table comes before the cleanup, which can take longer than they do."""
    async with step("Reading the cluster"):
        survey = await survey_cluster(client, lan)
    if may_choose_image:
        options = replace(options, image=survey.choose_image(options.image))
    report = Report(survey.nodes, survey.skipped)
    namespace = Namespace(client, options)
    checking = asyncio.create_task(Checks(namespace, survey, options, report).run())
    on_signals(checking.cancel, "SIGINT", "SIGTERM", "SIGHUP")
    await asyncio.wait([checking])
    try:
        if not (as_json or checking.cancelled() or checking.exception()):
            click.echo(report.to_text())
    finally:  # also if the output is a closed pipe
        left = await _clean_up(namespace, may_skip=checking.cancelled())
    if left:
        remedy = f"Run: kubectl delete namespace {namespace.name}. A later test also deletes what is left"
        report.fail(Check.CLEANUP, (), left, remedy)
        if checking.cancelled() or checking.exception():
            say(f"Warning: {left}. {remedy}")
        elif not as_json:
            click.echo(report.failures[-1].to_text())
    checking.result()
    if as_json:
        print_json(report.to_json())
    return report


async def _clean_up(namespace: Namespace, *, may_skip: bool) -> str:
    """Delete the namespace, and return what is left. Only the second Ctrl-C of a test ends the wait."""
    deleting = asyncio.create_task(namespace.delete())

    def allow_skipping() -> None:
        say("To stop without waiting for the cleanup, press Ctrl-C again.")
        on_signals(deleting.cancel, "SIGINT")

    on_signals(allow_skipping, "SIGINT")
    if may_skip:
        allow_skipping()
    try:
        with suppress(asyncio.CancelledError):
            async with step(f"Deleting the namespace {namespace.name}"):
                return await deleting
    except EngineError as error:
        return f"cannot delete the namespace {namespace.name}: {error}"
    return f"the namespace {namespace.name} may still exist"
