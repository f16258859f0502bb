"""A master's descriptions of the volumes at one moment, for tests that run no master."""

from types import SimpleNamespace

from kairos_volumes.cluster import outlines
from kairos_volumes.cluster.discovery import Inventory, Sources

from kairos_sdk.kubernetes.machines import NodeMachines
from kairos_sdk.kubernetes.tables import Table


def recorded(members):
    """Return the machines of a cluster in which each member really is the Node that it reports."""
    records = {each.node: ("uid", each.peer) for each in members}
    return NodeMachines(dict.fromkeys(records, "uid"), records, members)


async def find_volumes(api, members):
    """Describe the volumes as a master would that has just started, and sees no workloads."""
    tables = {}
    for name, query in (("volumes", outlines.VOLUMES), ("saved", outlines.SAVED), ("claims", outlines.CLAIMS)):
        tables[name] = Table(query.kind, query.keep, query.index)
        for item in await api.list(query.kind, query.selector, namespace=query.namespace):
            tables[name].update(item)
    inventory = Inventory(Sources(**tables, applications=SimpleNamespace(uses_of=lambda _: [])))
    inventory.refresh(recorded(members), 0.0)
    return [inventory.volumes[claim] for claim in sorted(inventory.volumes)]
