"""The calls to resolvectl(1), recorded by a fake on the PATH."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path

import pytest
from kairos_names.resolved import has_other_dns, routing_domain

from kairos_core import Address

SERVER = Address("10.1.0.2", 53)
DOMAIN, DNS, REVERT = "domain kairos0 ~kairos", "dns kairos0 10.1.0.2", "revert kairos0"


@dataclass
class Machine:
    """A machine with systemd-resolved."""

    root: Path

    def install(self, *refused: str) -> None:
        """Install a fake `resolvectl` that records its arguments, and fails for the given verbs."""
        refusals = "".join(f'[ "$1" = {verb} ] && echo "Access denied" >&2 && exit 1\n' for verb in refused)
        program = self.root / "resolvectl"
        program.write_text(f'#!/bin/sh\necho "$@" >>"$0.calls"\n{refusals}exit 0\n')
        program.chmod(0o700)

    @property
    def calls(self) -> list[str]:
        file = self.root / "resolvectl.calls"
        return file.read_text().splitlines() if file.exists() else []


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    (tmp_path / "run/systemd/resolve").mkdir(parents=True)
    monkeypatch.setenv("PATH", str(tmp_path))  # never the real one
    machine = Machine(tmp_path)
    machine.install()
    return machine


@pytest.mark.parametrize(("port", "written"), [(53, "10.1.0.2"), (5353, "10.1.0.2:5353")])
async def test_the_routing_domain_is_configured_before_the_dns_server(
    machine: Machine, port: int, written: str
) -> None:
    async with routing_domain(machine.root, "kairos0", Address(SERVER.host, port)):
        assert machine.calls == [DOMAIN, f"dns kairos0 {written}"]
    assert machine.calls[2:] == [REVERT]


async def test_resolvectl_is_not_called_without_systemd_resolved(machine: Machine) -> None:
    (machine.root / "run/systemd/resolve").rmdir()
    async with routing_domain(machine.root, "kairos0", SERVER):
        pass
    assert machine.calls == []


async def test_no_dns_server_is_set_if_setting_the_routing_domain_fails(
    machine: Machine, caplog: pytest.LogCaptureFixture
) -> None:
    machine.install("domain", "revert")
    async with routing_domain(machine.root, "kairos0", SERVER):
        assert "Access denied" in caplog.text
    assert machine.calls == [DOMAIN, REVERT]


async def test_a_missing_resolvectl_is_a_warning(machine: Machine, caplog: pytest.LogCaptureFixture) -> None:
    (machine.root / "resolvectl").unlink()
    async with routing_domain(machine.root, "kairos0", SERVER):
        assert "wildcard DNS names do not resolve on this machine" in caplog.text


async def test_cancelling_the_job_reverts_the_dns_settings_of_the_interface(machine: Machine) -> None:
    routed = asyncio.Event()

    async def job() -> None:
        async with routing_domain(machine.root, "kairos0", SERVER):
            routed.set()
            await asyncio.Event().wait()

    task = asyncio.create_task(job())
    await routed.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert machine.calls == [DOMAIN, DNS, REVERT]


async def test_port_53_is_used_if_resolvectl_rejects_another_port(machine: Machine) -> None:
    machine.install("dns")
    async with routing_domain(machine.root, "kairos0", Address(SERVER.host, 7353)):
        assert machine.calls == [DOMAIN, f"{DNS}:7353", DNS]


@pytest.mark.parametrize(
    ("servers", "domains", "is_other"),
    [("", "", False), ("10.1.0.2:7353", "~kairos", False), ("100.100.100.100", "example.ts.net ~.", True)],
)
async def test_the_dns_servers_of_another_program_are_recognized(
    machine: Machine, servers: str, domains: str, is_other: bool
) -> None:
    script = f'[ "$1" = dns ] && echo "Link 5 ($2): {servers}" || echo "Link 5 ($2): {domains}"'
    (machine.root / "resolvectl").write_text(f"#!/bin/sh\n{script}\n")
    assert await has_other_dns(machine.root, "over0") is is_other
