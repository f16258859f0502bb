"""`kairos plan` for the example configurations in upstream Kairos' documentation, and for common mistakes.

Regenerate the golden files with: python tests/cli/test_plan.py
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner, Result

from kairos_app.cli.configuration.plan import plan
from kairos_core import Attachment
from kairos_core.crypto.token import format_token, new_token
from kairos_sdk.engine.memory_reserve import MemoryReserve

HERE = Path(__file__).parent
PLANS = HERE / "plans"
TOKEN = format_token(new_token(lambda alphabet: alphabet[0]))
P2P = 'hostname: edge-7\np2p:\n  network_token: "TOKEN"\n'
EXAMPLES = {
    "minimal": P2P,
    "ha": f"{P2P}  disable_dht: true\n  auto:\n    ha:\n      enable: true\n      master_nodes: 2\n",
    "elastic-ip": f"{P2P}  vpn:\n    create: false\n    use: false\nkubevip:\n  eip: 192.168.1.110\n"
    '  manifest_url: ""\n  enable: true\n  interface: ens18\n',
    "full": (HERE.parent / "config" / "full_example.yaml")
    .read_text()
    .replace("YOUR_TOKEN_GOES_HERE", "TOKEN")
    .replace("kubevip-{{ trunc 4 .MachineID }}", "edge-7"),
}
HUSH = "hush-hush"


@pytest.fixture(autouse=True)
def machine() -> Iterator[None]:
    """Fake a fixed machine: systemd, one LAN address, 4 GB of memory, k3s not installed."""
    with same_machine():
        yield


def same_machine() -> ExitStack:
    from kairos_sdk.service.systemd import Systemd

    stack = ExitStack()
    lan = Attachment("eth0", "192.168.1.7")
    stack.enter_context(patch("kairos_core.agent.plan_preview.lan_attachment", lambda: lan))
    stack.enter_context(patch("kairos_engine_k3s.engine.detect_supervisor", lambda *_: Systemd()))
    stack.enter_context(patch("kairos_engine_k3s.engine.find_program", lambda _: None))
    stack.enter_context(patch.object(MemoryReserve, "_total", lambda _: 3793))
    stack.enter_context(patch.object(MemoryReserve, "_is_default", lambda *_: True))
    return stack


def planned(directory: Path, text: str, *options: str) -> Result:
    file = directory / "config.yaml"
    file.write_text(text.replace("TOKEN", TOKEN))
    return CliRunner().invoke(plan, [str(file), *options])


@pytest.mark.parametrize("name", EXAMPLES)
def test_kairos_plan_output_matches_the_golden_file_of_each_example(name: str, tmp_path: Path) -> None:
    result = planned(tmp_path, EXAMPLES[name])
    assert result.exit_code == 0, result.output
    assert result.stdout == (PLANS / f"{name}.txt").read_text(), "regenerate as the head of this file says"


def test_kairos_plan_shows_the_firewall_rules_only_when_they_take_effect(tmp_path: Path) -> None:
    text = f"{P2P}  vpn:\n    firewall: true\n"
    closed = "6443/tcp, 10250/tcp, 8472/udp accept only kairos0, this machine and its pods"
    assert planned(tmp_path, text).stdout.endswith(f"Firewall (p2p.vpn.firewall): {closed}\n")
    assert {role["firewall"] for role in json.loads(planned(tmp_path, text, "--json").stdout)} == {closed}
    elastic = planned(tmp_path, f"{text}kubevip:\n  eip: 192.168.1.110\n  interface: ens18\n")
    assert elastic.stdout.endswith("6443/tcp stays open at 192.168.1.110\n")
    assert "Firewall" in planned(tmp_path, P2P).stdout
    for outside in ("args: [--node-ip=192.168.1.7]", "replace_args: true, args: [--disable=traefik]"):
        assert "other nodes also connect as" in planned(tmp_path, f"{P2P}k3s: {{{outside}}}\n").stdout
    without_vpn = planned(tmp_path, f"{text}    use: false\n")
    assert "Firewall" not in without_vpn.stdout
    assert "p2p.vpn.firewall has no effect" in without_vpn.stderr


@pytest.mark.parametrize("name", EXAMPLES)
def test_kairos_plan_prints_a_reason_for_every_step(name: str, tmp_path: Path) -> None:
    for document in json.loads(planned(tmp_path, EXAMPLES[name], "--json").stdout):
        steps = [step for head in ("arguments", "environment", "files") for step in document[head]]
        assert steps
        assert all(step["why"] for step in steps)


def test_kairos_plan_prints_no_secret(tmp_path: Path) -> None:
    text = f"{P2P}  auto: {{ha: {{enable: true, external_db: 'postgres://u:{HUSH}@db/k'}}}}\n"
    text += f"k3s:\n  args: [--token={HUSH}, --debug]\n  env: {{SECRET: {HUSH}}}\n"
    for options in ((), ("--json",)):
        output = planned(tmp_path, text, *options).output
        assert HUSH not in output
        assert TOKEN not in output
        assert "K3S_DATASTORE_ENDPOINT=***" in output


def test_a_user_argument_is_shown_with_the_default_that_it_replaces(tmp_path: Path) -> None:
    result = planned(tmp_path, f"{P2P}k3s: {{args: [--node-ip=9.9.9.9, --tls-san=extra.example]}}\n", "--role=master")
    lines = {line.split()[0]: line for line in result.stdout.splitlines() if line.startswith("    --")}
    assert "k3s.args, in place of --node-ip=<an address of 10.1.0.0/24>" in lines["--node-ip=9.9.9.9"]
    assert lines["--tls-san=extra.example"].endswith("k3s.args"), "names add up"


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ("", "the VPN routes pod traffic directly"),
        ("k3s: {args: [--flannel-backend=host-gw]}", "the VPN routes pod traffic directly"),
        ("k3s: {args: [--flannel-backend=vxlan]}", "pod traffic is routed by flannel"),
        ("k3s: {args: [--flannel-iface=eth1]}", "pod traffic is routed by flannel"),
    ],
)
def test_kairos_plan_shows_whether_the_vpn_or_flannel_routes_pod_traffic(more: str, said: str, tmp_path: Path) -> None:
    assert said in planned(tmp_path, P2P + more, "--role=master").stdout


def test_a_worker_uses_the_flannel_backend_that_is_set_for_masters(tmp_path: Path) -> None:
    said = planned(tmp_path, P2P + "k3s: {args: [--flannel-backend=vxlan]}", "--role=worker").stdout
    assert "pod traffic is routed by flannel" in said


def test_kairos_plan_shows_only_one_role_if_the_configuration_sets_the_role(tmp_path: Path) -> None:
    documents = json.loads(planned(tmp_path, f"{P2P}  role: worker\n", "--json").stdout)
    assert [document["role"] for document in documents] == ["worker"]


def test_kairos_plan_reports_that_the_role_none_runs_no_kubernetes(tmp_path: Path) -> None:
    assert "does not run Kubernetes" in planned(tmp_path, f"{P2P}  role: none\n").stdout


def test_kairos_plan_fails_for_a_worker_without_a_server_to_join(tmp_path: Path) -> None:
    result = planned(tmp_path, f"{P2P}  auto: {{enable: false}}\n  role: worker\n")
    assert result.exit_code == 1
    assert "needs a server to join" in str(result.exception)


def main() -> None:
    import tempfile

    with same_machine(), tempfile.TemporaryDirectory() as directory:
        for name, text in EXAMPLES.items():
            (PLANS / f"{name}.txt").write_text(planned(Path(directory), text).stdout)


@pytest.mark.parametrize(
    ("settings", "port"),
    [
        ("k3s: {args: [--https-listen-port=7443]}", 7443),
        ("k3s: {args: [--https-listen-port=7443, --supervisor-port=9345]}", 9345),
        ("  role: worker\nk3s: {args: [--https-listen-port=7443]}", 7443),
    ],
)
def test_the_address_to_join_has_the_masters_port(tmp_path: Path, settings: str, port: int) -> None:
    shown = planned(tmp_path, f"{P2P}{settings}\n", "--role", "worker").stdout
    assert f"K3S_URL=https://<the address of a master>:{port} " in shown


if __name__ == "__main__":
    main()
