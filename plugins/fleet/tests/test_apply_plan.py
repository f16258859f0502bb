"""The plan of `kairos apply` shows the value that a machine will have, and no secret."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from kairos_fleet.apply.layers import Values, format_file
from kairos_fleet.cli.apply_plan import plan_changes
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.remote import own_settings, sources
from kairos_fleet.remote.request import Query
from kairos_fleet.rollout.planning import Machine

from kairos_app.cli.signing import Signer
from kairos_app.doctor.partial_config import read_partial_config
from kairos_core import ControlError, Identity, PeerId
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network

NODE = Machine(peer=PeerId(bytes(32)), name="node")
MIRROR = "k3s: {registries: {mirrors: {docker.io: {endpoint: [%s]}}}}"
ENDPOINT = "k3s.registries.mirrors.docker.io.endpoint"


def applied(tmp_path: Path, text: str) -> Values:
    (file := tmp_path / "change.yaml").write_text(text)
    return read_partial_config(file)[0]


def plan(old: Values, new: Values, answer: list[Any] | ControlError) -> tuple[str, ...]:
    """Return the plan for a machine that gives this answer about its own files."""

    def post(*_: object) -> dict[str, Any]:
        if isinstance(answer, ControlError):
            raise answer
        return {"caller": str(NODE.peer), "challenge": "", "session": "", "items": answer, "done": True}

    api: Any = SimpleNamespace(post=post, delete=lambda *_: None)
    return plan_changes(RemoteClient(Signer(api, None, Identity(bytes(32)))), {NODE: (old, new)})[NODE]


@pytest.mark.integration
async def test_a_machine_parses_its_own_files_again_only_after_a_change(tmp_path: Path, monkeypatch) -> None:
    (own := tmp_path / "own.yaml").write_text(Network.new(1).cloud_config())
    host: Any = SimpleNamespace(config_paths=(str(own),), state_directory=tmp_path)
    run = AsyncMock(wraps=own_settings.complete_program)
    monkeypatch.setattr(own_settings, "complete_program", run)

    async def read() -> list[Any]:
        return [each async for each in sources.read(host, Query(subject="settings"))]

    assert await read() == await read()
    assert run.await_count == 1
    own.write_text(f"{own.read_text()}k3s: {{args: [--debug]}}\n")
    assert ["k3s.args[0]", "--debug"] in await read()
    (tmp_path / own_settings.CACHE).write_text("[")
    assert ["k3s.args[0]", "--debug"] in await read()


async def test_the_plan_shows_the_lists_that_the_agent_then_reads(tmp_path: Path) -> None:
    mirrors = {"docker.io": {"endpoint": ["https://old"]}}
    k3s = {"args": ["--disable", "traefik", "--etcd-s3-secret-key=hunter2"], "registries": {"mirrors": mirrors}}
    (own := tmp_path / "own.yaml").write_text(Network.new(1).cloud_config(sections={"k3s": k3s}))
    host: Any = SimpleNamespace(config_paths=(str(own),), state_directory=tmp_path)
    answer = [each async for each in sources.read(host, Query(subject="settings"))]
    assert ["p2p.network_token", "***"] in answer
    assert "hunter2" not in str(answer)

    change = (
        "k3s:\n  args: [--disable, servicelb, --disable, traefik]\n"
        "  registries: {mirrors: {docker.io: {endpoint: ['https://new']}}}"
    )
    new = applied(tmp_path, change)
    assert plan({}, new, answer) == ("+ k3s.args: --disable servicelb", f"+ {ENDPOINT}: https://new")
    read = parse_config([("own", own.read_text()), ("applied", format_file(new))], load_plugins().sections())
    assert read.k3s.args == (*k3s["args"], "--disable", "servicelb")


def test_a_changed_or_removed_list_keeps_the_machines_own_items(tmp_path: Path) -> None:
    first, second = (applied(tmp_path, MIRROR % each) for each in ("a", "b"))
    answer = [[f"{ENDPOINT}[0]", "own"]]
    assert plan(first, second, answer) == (f"- {ENDPOINT}: a", f"+ {ENDPOINT}: b")
    assert plan(first, {}, answer) == (f"- {ENDPOINT}: a",)
    assert plan({}, applied(tmp_path, MIRROR % "own"), answer)[0].startswith(f"~ {ENDPOINT}: the same items")
    assert plan({}, first, []) == (f"+ {ENDPOINT}: a",)


@pytest.mark.parametrize("answer", [ControlError("it refuses this request"), [1], [["a"]], [[1, 2]], [["a", 1]] * 3000])
def test_without_a_valid_answer_the_plan_says_that_a_list_may_have_more_items(tmp_path: Path, answer: Any) -> None:
    added, note = plan({}, applied(tmp_path, MIRROR % "a"), answer)
    assert added == f"+ {ENDPOINT}: a"
    assert note == f"! {ENDPOINT} also has any items in the machine's own files, which it has not reported"


def test_no_machine_is_asked_about_a_single_value(tmp_path: Path) -> None:
    nobody: Any = None
    assert plan_changes(nobody, {NODE: ({}, applied(tmp_path, "p2p: {dns: true}"))}) == {NODE: ("+ p2p.dns: true",)}
