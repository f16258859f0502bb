"""The invariant that an automatic bridge, which has just started, reports the same problems as a master.

The other invariants ask a bridge that has root and keeps running. An owner's bridge has neither.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from kairos_testing.lifecycle.hosts import ENVIRONMENT, Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.on_demand_laptop import OnDemandLaptop
from kairos_testing.lifecycle.world import World

LOOKS = 5
"""Attempts to find the two in agreement."""

PAUSE = 50.0
"""Seconds between two looks, each with another bridge. A machine may need 180 to publish a problem."""

_WITHOUT_KIND = """
    cannot-close-connections cloud-config-rejected cluster-not-found configuration-warning
    dht-unreachable double-nat elastic-ip-differs elastic-ip-interface-differs guest-moved
    kubernetes-stopped masters-far-apart members-unreachable more-volume-restores mtu-too-small-for-ipv6
    names-conflict no-common-ip-version not-elected path-relayed pending-approval pods-through-flannel
    port-mapping-refused relay-needs-linux revoked secrets-not-encrypted sites-unnamed stage-running symmetric-nat
    two-symmetric-nats udp-blocked vpn-drops vpn-relayed vpn-subnet-unknown wireguard-unknown
"""
LOCAL_CODES = frozenset(_WITHOUT_KIND.split())
"""The local findings of an agent whose kind does not say that they are of one machine. The manual lists them."""

_FROM_ELSEWHERE = ("machine-reports-problem", "other-clock-skew")
"""The codes under which others show a machine's local problem."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answers:
    """What the status and the doctor say on one machine."""

    status: Row
    doctor: Sequence[Row]


def differences(master: Answers, laptop: Answers) -> Iterator[str]:
    """Yield what only one of the two reports. No I/O."""
    name = master.status["me"]["name"]
    on_laptop = _keys(laptop.doctor)
    is_named = any((code, name) in on_laptop for code in _FROM_ELSEWHERE)
    for each in master.doctor:
        is_local = each["code"] in LOCAL_CODES or (each.get("kind") or {}).get("is_per_machine")
        if each["verdict"] == "ok" or _key(each) in on_laptop:
            continue
        if each["verdict"] == "wrong" and not (is_local and is_named):
            yield f"only {name} reports the problem {each['code']}: {each['message']}"
        if each["verdict"] == "note" and not is_local:
            yield f"only {name} has the note {each['code']}: {each['message']}"
    known = _keys(master.doctor) | {(code, name) for code in _FROM_ELSEWHERE}
    for each in laptop.doctor:
        if each["verdict"] == "wrong" and _key(each) not in known:
            yield f"only the laptop reports the problem {each['code']}: {each['message']}"
    summaries = (master.status["verdict"], laptop.status["verdict"])
    if summaries[0]["verdict"] != summaries[1]["verdict"]:
        yield f"the status of {name} says '{summaries[0]['message']}', and the laptop's '{summaries[1]['message']}'"


def _key(finding: Row) -> tuple[str, str]:
    return finding["code"], finding["subject"]


def _keys(findings: Iterable[Row]) -> set[tuple[str, str]]:
    return {_key(each) for each in findings if each["verdict"] != "ok"}


async def require_same_problems(world: World) -> None:
    """Raise Violation unless the first commands of a new bridge agree with a master. Without one, do nothing."""
    master = next((host for host in await world.masters() if host.is_on), None)
    if master is None:
        return
    for look in range(LOOKS):
        await asyncio.sleep(PAUSE if look else 0.0)
        laptop = await ask_new_bridge(world)
        found = list(differences(await _ask_agent(world, master), laptop))
        if not found:
            return
    raise Violation("\n".join(f"a new bridge differs from a master: {each}" for each in found))


async def ask_new_bridge(world: World) -> Answers:
    """Run `kairos status` and `kairos doctor` on a laptop that was off. Raises Violation."""
    if world.spare_laptop is None:
        world.spare_laptop = OnDemandLaptop(await world.lab.add("spare-laptop"))
        world.guests.append(world.spare_laptop)
    laptop = world.spare_laptop
    await laptop.set_up_like(world.laptop)
    try:
        answers = Answers(status=await _run(laptop, "status"), doctor=await _run(laptop, "doctor"))
        laptop.require_no_crash()
    finally:
        await laptop.power_off()

    async def is_gone() -> bool:
        status = await world.laptop.get("status")
        return bool(status) and not any(each["name"] == laptop.name and each["alive"] for each in status["machines"])

    await world.until("the spare laptop counts as offline", is_gone)  # or the next command may wait for it
    return answers


async def _run(laptop: Host, command: str) -> Any:
    environment = {**ENVIRONMENT, "KAIROS_AUTOSTART": "on"}
    done = await laptop.machine.run("kairos", command, "--json", env=environment, check=False, timeout=300)
    try:
        return json.loads(done.stdout)
    except ValueError:
        raise Violation(f"`kairos {command}` has failed with a new bridge: {done.stderr}") from None


async def _ask_agent(world: World, host: Host) -> Answers:
    status = await world.until(f"{host.name} answers", lambda: host.get("status"))
    return Answers(status=status, doctor=await world.until(f"{host.name} answers", lambda: host.get("doctor")))
