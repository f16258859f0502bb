"""Our jobs see only their own cluster, unless they have a reason to see all that share the token."""

import re
from fnmatch import fnmatch

from tests.test_layers import BUILT_IN, EXAMPLES, PLUGINS

ALL_CLUSTERS = re.compile(r"\.(members|published)\(")

REASONS = {
    "kairos_discovery_*": "discovery connects all members",
    "kairos_net_vpn/*": "the VPN spans all clusters",
    "kairos_net_wireguard/*": "the VPN spans all clusters",
    "dashboard/subnet_routes.py": "the VPN spans all clusters",
    "dashboard/overview.py": "the VPN and its guests span all clusters",
    "kairos_apps/lan_only.py": "any member may advertise a route",
    "kairos_names/publisher.py": "every member has a DNS name",
    "kairos_names/routes.py": "every member has a DNS name",
    "kairos_apps/master.py": "an application must not take any member's DNS name",
    "kairos_shares/*": "it shares Services between clusters",
    "forward/client.py": "a forward may lead to any member",
    "forward/session.py": "a forward may lead to any member",
    "forward/server.py": "any member may call",
    "kairos_fleet/reachability.py": "any member may call",
    "kairos_fleet/remote/*": "any member may call, or be asked",
    "kairos_fleet/keys/holders.py": "a former master may have joined another cluster",
    "kairos_fleet/inventory/publisher.py": "the cost of an entry grows with the whole network",
    "kairos_fleet/routes.py": "a file with a known hash may come from any member",
    "kairos_fleet/definition/kept_release.py": "a file with a known hash may come from any member",
    "kairos_fleet/restore/preparation.py": "a file with a known hash may come from any member",
    "kairos_volumes/restic/program.py": "a file with a known hash may come from any member",
}


def test_only_the_listed_modules_look_beyond_their_cluster():
    callers = [str(path) for path in (*BUILT_IN, *PLUGINS, *EXAMPLES) if ALL_CLUSTERS.search(path.read_text())]
    unlisted = [path for path in callers if not any(fnmatch(path, f"*/{each}") for each in REASONS)]
    assert not unlisted, "use cluster_members() and cluster_entries(), or add a reason"
    assert not [each for each in REASONS if not any(fnmatch(path, f"*/{each}") for path in callers)]
