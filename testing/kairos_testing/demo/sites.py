"""The sites of `kairos demo --sites`: machines behind routers, and the paths that the VPN finds between them."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping, Sequence

from kairos_testing.lab import Lab, Machine, dht
from kairos_testing.lab.site import Router, add_neighbour, add_site

SITE_DELAY = 0.02
"""The round-trip time in seconds between a site and the internet."""
SITES = {"home": Router.USUAL, "shop": Router.USUAL, "office": Router.NO_UDP, "carrier": Router.SYMMETRIC}
"""The demo's sites, used in rotation, and their router types. Hole punching works between the first two."""
RELAY_PORT = 443
WAYS_TIMEOUT = 30.0
"""The maximum seconds to wait for the VPN's direct paths."""


async def make_sites(lab: Lab, count: int, kinds: Mapping[str, Router] = SITES) -> tuple[list[Machine], Machine]:
    """Create two machines behind each router, and one public machine that runs a relay and a DHT. Return them.

    The router of `home-1` and `home-2` is the machine `home-1-router`.
    """
    public = await lab.add("public")
    machines = []
    names = list(kinds)
    await public.start("kairos", "relay", log="relay")
    if dht.can_serve_dht():
        await dht.serve_dht(public)
        dht.use_dht(lab)
    for number in range(count):
        kind = names[number % len(names)]
        first = 2 * (number // len(names)) + 1
        router = f"{kind}-{first}-router"
        # The machine that add_site returns is only a network namespace, which cannot run a kubelet.
        await add_site(lab, router, delay=SITE_DELAY, router=kinds[kind])
        await lab.machines[-1].run("ip", "route", "add", dht.IPV4_RANGE, "via", public.ipv4)
        machines += [await add_neighbour(lab, router, f"{kind}-{first + each}", 3 + each) for each in range(2)]
    return machines, public


def site_settings(public: Machine | None) -> Mapping[str, object]:
    """Return the settings for the sites of `make_sites`: the default DHT, or without libtorrent the relay's own."""
    settings = rendezvous(public)
    if settings and dht.can_serve_dht():
        return {"disable_dht": False, "relays": settings["relays"]}
    return settings


def rendezvous(public: Machine | None) -> dict[str, list[str]]:
    """Return the settings with which machines use `kairos relay` on the public machine as relay and private DHT."""
    if public is None:
        return {}
    return {"bootstrap": [f"{public.ipv4}:{RELAY_PORT}"], "relays": [f"{public.ipv4}:{RELAY_PORT}"]}


async def find_ways(machines: Sequence[Machine]) -> dict[tuple[str, str], str]:
    """Return the VPN path between each ordered pair of the sites' machines, keyed by machine names.

    Traffic starts on the relay, so this waits for the direct paths that the routers allow, up to WAYS_TIMEOUT.
    """
    site = {machine.name: number // 2 for number, machine in enumerate(machines)}
    punchable = {name for name in site if SITES[name.partition("-")[0]] is Router.USUAL}
    pairs = [(one, other) for one in site for other in site if one != other]
    direct = [(one, other) for one, other in pairs if site[one] == site[other] or {one, other} <= punchable]
    ways: dict[tuple[str, str], str] = {}
    deadline = time.monotonic() + WAYS_TIMEOUT
    while True:
        for machine in machines:
            peers = json.loads((await machine.run("kairos", "vpn", "peers", "--json")).stdout)
            ways |= {(machine.name, peer["name"]): peer["path"] for peer in peers if peer["path"]}
        is_settled = ways.keys() >= set(pairs) and all(ways[pair] == "direct" for pair in direct)
        if is_settled or time.monotonic() > deadline:
            break
        await asyncio.sleep(1)
    return {
        (one, other): "punched" if way == "direct" and site[one] != site[other] else way
        for (one, other), way in ways.items()
        if other in site
    }
