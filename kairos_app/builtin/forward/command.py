"""`kairos forward` forwards a local TCP port to a port of a node or a Service, without root or a tunnel."""

from __future__ import annotations

import math
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from kairos_app.api.client import ApiClient
from kairos_app.builtin.forward.client import Report
from kairos_app.builtin.forward.key_file import KEY_VARIABLE, key_option
from kairos_app.builtin.forward.manifest import ForwardingPod
from kairos_app.builtin.forward.remote import ServicePort, parse_remote
from kairos_app.builtin.forward.session import ForwardRequest, listen_on, run_forward
from kairos_app.cli.bridge import joining_options
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress, timeout_option
from kairos_app.cli.rootless_member import RootlessMember
from kairos_core import Address, ControlError, TransportError


def _remote(context: click.Context, _parameter: click.Parameter, text: str) -> Address | ServicePort:
    namespace = context.params.get("namespace")
    try:
        remote = parse_remote(text, namespace or "default")
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if namespace and (isinstance(remote, Address) or remote.namespace != namespace):
        raise click.UsageError("--namespace applies only to a Service without one, as in: svc/db:5432 -n shop")
    return remote


def _local(_context: click.Context, _parameter: click.Parameter, text: str | None) -> Address | None:
    if text is None:
        return None
    try:
        return Address.parse(text if ":" in text else f"127.0.0.1:{text}")
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a valid [HOST:]PORT (examples: 5432, 0.0.0.0:5432)") from None


_EXAMPLES = examples(
    {
        "kairos forward svc/db:5432 --namespace shop": "Reach a Service at 127.0.0.1:5432.",
        "kairos forward node-2:22 --listen 2222": "Reach a node's SSH server at 127.0.0.1:2222.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("remote", metavar="NODE:PORT|svc/NAME:PORT", callback=_remote)
@click.option("--namespace", "-n", is_eager=True, help="The namespace of the Service.  [default: default]")
@click.option("--listen", metavar="[HOST:]PORT", callback=_local, help="Where to listen.  [default: 127.0.0.1:PORT]")
@joining_options
@timeout_option("30s", "How long to wait for the node or a ready pod; inf: no limit.", parameter="wait")
@api_option
@click.option(
    "--state",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory in which to keep this member's identity.  [default: a new one each time]",
)
@key_option(KEY_VARIABLE)
@click.option("--manifest", is_flag=True, help="Print a Deployment and a Service that forward inside a cluster.")
@click.option("--image", help="With --manifest: a container image that contains kairos.")
@click.option("--name", help="With --manifest: the name of the Service.  [default: NODE or NAME]")
@click.option("--log-level", default="warning", show_default=True)
def forward(remote: Address | ServicePort, listen: Address | None, **given: Any) -> None:
    """Forward a local TCP port to a node or a Service, without root.

    Without --token and --config, the bridge or agent that runs on this machine carries the connections.
    """
    if not given["manifest"] and (given["image"] or given["name"]):
        raise click.UsageError("--image and --name apply only to a manifest. Add --manifest, or leave them out")
    if listen is None:
        if isinstance(remote.port, str):
            raise click.UsageError(f"the port {remote.port} is a name, so choose a local port with --listen")
        listen = Address("127.0.0.1", remote.port)
    if given["manifest"]:
        config = RootlessMember("forward", given).cloud_config()
        name = given["name"] or (remote.host.removesuffix(".kairos") if isinstance(remote, Address) else remote.name)
        pod = ForwardingPod(name, given["image"] or "", remote, listen.port)
        click.echo(pod.manifest(config, given.get("key")), nl=False)
        return
    has_wait = click.get_current_context().get_parameter_source("wait") is not ParameterSource.DEFAULT
    wait = 0.0 if given["wait"] == math.inf else given["wait"]
    request = ForwardRequest(remote=remote, listen=listen, wait=wait, waits_for_name=has_wait)
    report = partial(_print_event, Progress())
    if given["api"] or not (given["token"] or given["paths"]):
        _forward_through_agent(ApiClient(given["api"]), request, report)
        return
    member = RootlessMember("forward", given)
    with listen_on(listen) as listener:
        member.run(lambda host: run_forward(request, listener, host, report), given["state"], key=given.get("key"))


def _forward_through_agent(client: ApiClient, request: ForwardRequest, report: Report) -> None:
    """Let the running bridge or agent forward the port until Ctrl-C. Raises KairosError."""
    body = {"remote": str(request.remote), "listen": str(request.listen), "wait": request.wait}
    has_started = False
    try:
        for event in client.events({**body, "waits_for_name": request.waits_for_name}, "forwards"):
            has_started = True
            if event["kind"] == "error":
                raise TransportError(event["message"])
            report(event["kind"], event["message"], event.get("reason", ""))
    except KeyboardInterrupt:
        return
    except ControlError as error:
        if has_started:
            raise
        raise ControlError(
            "forward needs the network token (--token, KAIROS_TOKEN or --config), or a running `kairos bridge`: "
            f"{error}"
        ) from error.__cause__


def _print_event(progress: Progress, kind: str, message: str, _reason: str) -> None:
    if kind == "waiting":
        progress.report(message)
    else:
        click.echo(printable(message), err=kind != "forwarding")
