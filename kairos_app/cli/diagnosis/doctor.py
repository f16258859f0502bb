"""`kairos doctor`: checks this machine and its network, and prints the findings with suggested fixes."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.client_errors import AgentError, LeftError
from kairos_app.api.clusters import ClusterNotice
from kairos_app.cli.bridges.local_agent import has_agent_identity
from kairos_app.cli.diagnosis.doctor_requests import examine_operator_key, is_bridge, read_findings, waiting_guest_port
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, complete_nodes, config_option, json_option
from kairos_app.cli.output import VERDICT_COLORS, Colored, for_selected_cluster, print_colored, print_json, printable
from kairos_app.cli.sudo import print_path_note, sudo_command
from kairos_core.errors import ConfigError, ControlError, KairosError
from kairos_core.model import Command, Finding, Severity
from kairos_core.system import IS_LINUX, require_linux

_MARKS = {"ok": "ok", "note": "note", "wrong": "WRONG"}


_EXAMPLES = examples(
    {
        "kairos doctor --all": "Check every machine of the cluster.",
        "kairos doctor node-2 --bundle support.tar.gz": "Save a support bundle of one machine.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("node", required=False, shell_complete=complete_nodes)
@click.option("--all", "all_nodes", is_flag=True, help="Check every machine of the cluster, and show the problems.")
@config_option("Cloud-config of this machine; may be repeated.  [default: that of the installed agent]")
@click.option(
    "--bundle",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write a support bundle (tar.gz) with logs and diagnostics, without secrets. It is never uploaded.",
)
@click.option("--machine-only", is_flag=True, help="Check only whether this machine can be a node; ask no agent.")
@click.option("--no-loss-risks", is_flag=True, hidden=True)  # `kairos doctor NODE` gets them once, from a master
@api_option
@json_option
def doctor(  # noqa: PLR0913 - the options of the command
    paths: tuple[Path, ...],
    bundle: Path | None,
    api: str | None,
    as_json: bool,
    *,
    node: str | None = None,
    all_nodes: bool = False,
    machine_only: bool = False,
    no_loss_risks: bool = False,
) -> None:
    """Check the cluster and this machine, and suggest fixes.

    Checks this machine (unless --api is given without --config) and fetches the agent's findings. With NODE or --all,
    other machines run the same checks; that needs the operator key.

    Without a running agent, it asks Kubernetes directly. On a machine that runs only a bridge, it checks the
    requirements of Kubernetes only with --machine-only.
    """
    if machine_only or paths:
        require_linux("`kairos doctor` with --machine-only or --config")
    if node is not None or all_nodes:
        if machine_only:
            raise click.UsageError("--machine-only checks this machine; omit NODE and --all.")
        if paths or (node is not None and all_nodes):
            raise click.UsageError("use only one of NODE, --all and --config.")
        _report_others(node, bundle, api, as_json=as_json)
        return
    ClusterNotice.omit_warning()
    answer = [] if machine_only else _agent(api)
    agent = [_document(answer)] if isinstance(answer, Finding) else answer
    may_be_node = IS_LINUX and (paths or machine_only or not api)
    has_agent = answer is agent
    client = ApiClient(api) if has_agent and not machine_only else None
    machine = _machine(paths, has_agent=has_agent, client=client) if may_be_node else []
    # The agent repeats these findings for a network that it could not start.
    own = set(map(_text_of, machine))
    findings = [*machine, *(finding for finding in agent if _text_of(finding) not in own)]
    if client and not no_loss_risks:
        findings += _cluster_findings(api)
        findings += map(_document, examine_operator_key(client))
    if bundle is not None:
        _write(bundle, paths, findings, api)
    _report(findings, as_json=as_json, is_local=True)


def _report(findings: list[dict[str, Any]], *, as_json: bool, is_local: bool = False) -> None:
    if as_json:
        print_json(findings)
    else:
        shown = _without_repeats(findings)
        text = "\n".join(line for finding in shown for line in _lines(finding))
        print_colored(for_selected_cluster(text))
        if is_local:
            print_path_note("\n".join(finding["remedy"] or "" for finding in shown))
        click.echo(_summary(shown), err=True)
    if any(finding["verdict"] == "wrong" for finding in findings):
        raise SystemExit(1)


def _summary(findings: list[dict[str, Any]]) -> str:
    problems, notes = (sum(finding["verdict"] == verdict for finding in findings) for verdict in ("wrong", "note"))
    text = f"Found {_counted(problems, 'problem')}"
    return f"{text}, and {_counted(notes, 'note')}." if notes else f"{text}."


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count or 'no'} {noun}s"


def _report_others(node: str | None, bundle: Path | None, api: str | None, *, as_json: bool) -> None:
    """Print the findings of one other machine, or the problems of all. A plugin fetches them."""
    from kairos_app.cli.plugins.plugin_commands import find_extensions
    from kairos_core.interfaces.extension import Extension

    if not (extensions := find_extensions(Extension.check_machines)):
        raise ControlError("no installed plugin can check other machines. Run: kairos plugins install --official fleet")
    found = dict(extensions[0].check_machines(api, node, bundle))
    if node is not None:
        [(name, findings)] = found.items()
        _report([*findings, *_cluster_findings(api, name)], as_json=as_json)
        return
    if as_json:
        print_json(found)
    else:
        risks = [*_take_shared_note(found), *_cluster_findings(api)]
        for name, findings in (*found.items(), *([("the cluster", risks)] if risks else ())):
            problems = [finding for finding in _without_repeats(findings) if finding["verdict"] != "ok"]
            lines = (f"  {line}" for finding in problems for line in _lines(finding))
            heading = f"{printable(name)}:" if problems else f"{printable(name)}: ok"
            print_colored("\n".join([heading, *lines]))
    if any(finding["verdict"] == "wrong" for findings in found.values() for finding in findings):
        raise SystemExit(1)


def _take_shared_note(found: dict[str, list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Remove the note about unnamed sites from each machine's findings, and return it once."""
    notes = [each for findings in found.values() for each in findings if each.get("code") == "sites-unnamed"]
    for name, findings in found.items():
        found[name] = [each for each in findings if each not in notes]
    return notes[:1]


def _read(paths: tuple[Path, ...]) -> list[tuple[str, str]]:
    from kairos_app.install.machine_config import agent_documents
    from kairos_app.install.network_files import with_applied
    from kairos_core.host.files import read_documents

    return with_applied(read_documents(paths) if paths else agent_documents())


def _machine(paths: tuple[Path, ...], *, has_agent: bool, client: ApiClient | None = None) -> list[dict[str, Any]]:
    """Check this machine. Without a configuration, as on an administrator's laptop, there are no findings."""
    try:
        documents = _read(paths)
    except ConfigError as error:
        return [
            _document(
                Finding(
                    "configuration",
                    Severity.WRONG,
                    str(error),
                    Command(sudo_command(error) or ""),
                    code="configuration-invalid",
                )
            )
        ]
    if not documents:
        return []
    from kairos_app.doctor.host_checks import examine_host

    guest_port = waiting_guest_port(client) if client else 0
    is_only_bridge = client is not None and is_bridge(client) and not has_agent_identity()
    findings = examine_host(documents, has_agent=has_agent, guest_port=guest_port, is_only_bridge=is_only_bridge)
    return [_document(finding) for finding in findings]


def _write(bundle: Path, paths: tuple[Path, ...], findings: list[dict[str, Any]], api: str | None) -> None:
    from kairos_app.doctor.support_bundle import write_bundle
    from kairos_core.agent.known_secrets import engine_secrets, known_secrets
    from kairos_core.registry.configuration import parse_with_plugins
    from kairos_core.registry.providers import Kind
    from kairos_core.registry.registry import load_plugins

    documents: dict[str, Any] = {"doctor.json": findings}
    secrets: set[str] = set()
    plugins = load_plugins()
    config = None
    try:
        config = parse_with_plugins(_read(paths), plugins, allow_missing=True)
        secrets = known_secrets(config)
        documents["configuration.txt"] = repr(config)  # unlike the files, the repr hides secrets
    except KairosError as error:
        documents["configuration.txt"] = str(error)
    try:
        documents["status.json"] = ApiClient(api).status()
    except ControlError as error:
        documents["status.json"] = str(error)
    services = [name for kind in Kind for offer in plugins.offers(kind).values() for name in offer.services]
    write_bundle(bundle, documents, secrets | engine_secrets(config, plugins), services=services)
    click.echo(f"the support bundle was written to {bundle}; review it before you share it", err=True)


def _agent(api: str | None) -> list[dict[str, Any]] | Finding:
    """Return the agent's findings, or a finding that the agent is not reachable."""
    try:
        return list(read_findings(ApiClient(api)))
    except ControlError as error:
        if api:
            raise
        verdict = Severity.NOTE if isinstance(error, LeftError) else Severity.WRONG
        command = sudo_command(error) or (error.remedy if isinstance(error, AgentError) else "kairos start")
        message = ". ".join(str(error).splitlines())
        return Finding("agent", verdict, message, Command(command), code="agent-unavailable")


def _cluster_findings(api: str | None, machine: str = "") -> list[dict[str, Any]]:
    """Return what plugins find in the whole cluster. A plugin's error must not hide the other findings."""
    from kairos_app.cli.plugins.plugin_commands import find_extensions
    from kairos_core.interfaces.extension import Extension

    findings: list[Finding] = []
    try:
        for extension in find_extensions(Extension.check_cluster):
            findings += extension.check_cluster(api, machine)
    except KairosError as error:
        findings.append(Finding("cluster", Severity.NOTE, f"not checked: {error}", code="not-checked"))
    return list(map(_document, findings))


def _document(finding: Finding) -> dict[str, Any]:
    return {**asdict(finding), "verdict": finding.verdict.value, "commands": list(finding.commands)}


def _text_of(finding: dict[str, Any]) -> tuple[str, ...]:
    return finding["check"], finding["verdict"], finding["message"], finding["remedy"]


def _without_repeats(findings: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Remove the network's health summary from the findings if it only repeats another finding."""

    def content(finding: dict[str, Any]) -> tuple[str, str, str]:
        return finding["verdict"], finding["message"], finding["remedy"]

    others = {content(finding) for finding in findings if finding["check"] != "network"}
    return [finding for finding in findings if finding["check"] != "network" or content(finding) not in others]


def _lines(finding: dict[str, Any]) -> list[str]:
    mark = Colored(_MARKS.get(finding["verdict"], finding["verdict"]), VERDICT_COLORS.get(finding["verdict"]))
    lines = [f"{mark.render(6)} {printable(finding['check'])}: {printable(finding['message'])}"]
    return [*lines, f"{'':<6} -> {printable(finding['remedy'])}"] if finding["remedy"] else lines
