"""Names the settings that go with a machine: those applied only to it, and the entries of `p2p.peers` that name it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import cluster_of
from kairos_app.cli.machine_hosts import MachineHosts
from kairos_app.cli.signing import Signer
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import Address, ControlError, KairosError
from kairos_core.host.files import read_documents
from kairos_core.interfaces.loss import Loss
from kairos_fleet.apply.layers import merge
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.cli.apply import applied_layers
from kairos_fleet.client.rollouts import RolloutClient
from kairos_sdk.offsite_settings import SECTION

MAX_NAMED = 10
"""Files, addresses or settings that one sentence names."""


def describe_seeds(client: ApiClient, loss: Loss) -> Iterator[str]:
    """Yield the plan's lines about the files whose `p2p.peers` names no other machine than this. Raises KairosError.

    Members remember each other, so the loss of the last address shows only on a new machine or laptop.
    """
    files = _seeds_by_file(client, loss.peer)
    if not any(files.values()):
        return
    hosts = MachineHosts(client)
    lost = {seed for seeds in files.values() for seed in seeds if hosts.goes_with(seed.host, loss)}
    named = {place: seeds for place, seeds in files.items() if lost.intersection(seeds)}
    working = {seed for seeds in named.values() for seed in seeds if hosts.machines_at(seed.host) - {loss.peer}}
    if not (affected := [place for place, seeds in named.items() if working.isdisjoint(seeds)]):
        return
    addresses = _some(sorted({str(seed) for place in affected for seed in lost.intersection(files[place])}))
    verb = "names" if hosts.knows_addresses(loss.peer) else "may name"
    yield f"p2p.peers {verb} it as {addresses} in {_some(affected)}."
    yield "That list has no other machine. Without mDNS or the DHT, a new machine or laptop finds none."
    staying = (each for each in client.status()["machines"] if each["kind"] == "node" and each["peer"] != loss.peer)
    direct = (each["underlay"] for each in staying if each["alive"] and each["path"] == "direct")
    example = next((f", such as {address}" for address in direct if address), "")
    yield f"Replace it there with the address of a machine that stays{example}."


def _seeds_by_file(client: ApiClient, leaving: str) -> dict[str, list[Address]]:
    """Return `p2p.peers` of the cluster's file on this computer, and of the machines that stay."""
    status = client.status()
    candidates = []
    with suppress(KairosError):
        candidates += [[cluster.file]] if (cluster := cluster_of(status)) else []
    if status["me"]["kind"] == "operator":  # a bridge publishes no inventory
        candidates.append([Path(each) for each in client.get("backups").get("config_paths", ())])
    texts: dict[str, Sequence[str]] = {}
    for paths in filter(None, candidates):
        with suppress(KairosError):  # the bridge may be on another computer
            summary = summarize_config(read_documents(paths))
            if summary.network == status.get("network_hash"):
                texts[" or ".join(str(each.absolute()) for each in paths)] = summary.peers
    for peer, machine in client.get("inventory").items():
        if peer != leaving:
            texts.setdefault(f"the file of {machine['name']}", machine.get("seeds", ()))
    return {place: list(_parse(each)) for place, each in texts.items()}


def _parse(texts: Sequence[str]) -> Iterator[Address]:
    for text in texts:
        with suppress(ValueError):
            yield Address.parse(text)


def describe_applied_settings(client: ApiClient, loss: Loss) -> Iterator[str]:
    """Yield the plan's line about the settings of `kairos apply --node`. Raises KairosError."""
    if loss.successor and not loss.is_in_place:  # it gets them when it joins again
        return
    try:
        signer = Signer.require(client, "read the applied settings")
    except ControlError:  # only the operator key opens them
        return
    if not (rollouts := RolloutClient(client)).current_target(KIND):
        return
    layers = applied_layers(rollouts, signer)
    if loss.successor:
        if any(loss.peer in each.selector.peers for each in layers):
            yield "Some settings were applied to it by name. To install them on the new machine, then run: kairos apply"
        return
    values = merge(each for each in layers if each.selector.peers == (loss.peer,))
    names = sorted(".".join(key) for key in values)
    if names := [each for each in names if not each.startswith(f"{SECTION}.")]:  # the outside copy has its own line
        yield f"These settings were applied only to it: {_some(names)}."
        yield "If another machine needs them: kairos apply FILE --node NODE"


def _some(names: Sequence[str]) -> str:
    more = [f"{len(names) - MAX_NAMED} more"] if len(names) > MAX_NAMED else []
    *first, last = *names[:MAX_NAMED], *more
    return f"{', '.join(first)} and {last}" if first else last
