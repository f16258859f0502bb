"""Suggests names for the sites that the machines' routers reveal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import count, islice

from kairos_app.health.peer_paths import PUNCHED, RELAYED, PeerPath
from kairos_core.cluster.machine_names import is_safe_name
from kairos_core.interfaces.job import Member
from kairos_core.model import Command, Finding, PeerId, Remedy, Severity

MAX_SITES = 8
"""Sites that get a command at once. The next ones follow when these have names."""


def examine_sites(me: Member, members: Sequence[Member], paths: Mapping[PeerId, PeerPath]) -> Iterator[Finding]:
    """Yield a note if the Internet lies between the cluster's machines, and some have no `p2p.site`.

    Different routers alone may be VLANs, so this machine must also have a punched or relayed path to another one.
    """
    machines = [each for each in members if each.role and each.cluster == me.cluster]
    routers = {each.router for each in machines if each.router}
    distant = {peer for peer, path in paths.items() if path.kind in (PUNCHED, RELAYED)}
    has_other_site = any(each.peer in distant and each.router not in ("", me.router) for each in machines)
    if me.router not in routers or not has_other_site:
        return
    commands = list(islice(_naming_commands(machines), MAX_SITES))
    if not commands:
        return
    message = (
        f"the machines seem to be at {len(routers)} sites, but not all have p2p.site. With it, each site gets its own "
        "DNS, backups always have a copy at another site, and failover does not take an outage for lost machines"
    )
    remedy = Remedy("if these groups are right, run on the laptop: ", commands[0])
    for command in commands[1:]:
        remedy = Remedy(remedy, "; ", command)
    yield Finding("sites", Severity.NOTE, message, remedy, code="sites-unnamed")


def _naming_commands(machines: Sequence[Member]) -> Iterator[Command]:
    """Yield a command for each router with unnamed machines. They get the site of a neighbour, if one has any."""
    taken = {each.site for each in machines}
    new_names = (name for number in count(1) if (name := f"site-{number}") not in taken)
    known = {each.router: each.site for each in machines if is_safe_name(each.site)}
    uses = Counter(each.name for each in machines)
    options: dict[str, list[str]] = {}
    for machine in sorted(machines, key=lambda each: each.name):
        if machine.router and not machine.site:
            is_clear = is_safe_name(machine.name) and uses[machine.name] == 1
            options.setdefault(machine.router, []).append(f"--node {machine.name if is_clear else machine.peer}")
    for router, nodes in options.items():
        site = known.get(router) or next(new_names)
        write = f"""echo 'p2p: {{site: "{site}"}}' > kairos-site.yaml"""
        yield Command(f"{write} && kairos apply kairos-site.yaml {' '.join(nodes)}")
