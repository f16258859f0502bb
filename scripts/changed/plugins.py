"""The signs by which a test shows that it uses a plugin. Most tests that use one do not import it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property

from changed.sources import Source


@dataclass(frozen=True, kw_only=True)
class Signs:
    """The names through which a plugin is used: providers, settings, routes, and Kubernetes objects that it watches.

    Each text is a list with spaces between the entries.
    """

    commands: str = ""  # subcommands of `kairos`, and the core's options that call the plugin
    words: str = ""  # found anywhere in a string
    keys: str = ""  # words of ordinary English, found only as a whole string or as a key in YAML
    is_default: bool = False  # no cluster of real agents forms without it

    @cached_property
    def _pattern(self) -> re.Pattern[str]:
        words = map(_word_pattern, self.words.split())
        keys = [rf"^{re.escape(key)}$|\b{re.escape(key)}:" for key in self.keys.split()]
        return re.compile("|".join([*words, *keys]), re.MULTILINE)

    def found_in(self, source: Source) -> bool:
        """Return True if a test function or a file has one of the signs."""
        if source.commands.intersection(self.commands.split()):
            return True
        return self._pattern.search("\n".join(source.strings)) is not None


def _word_pattern(word: str) -> str:
    """Return a pattern that finds `dht` in `disable_dht`, but not `fleet` in `fleeting`."""
    start = "(?<![a-z])" if word[0].isalpha() else ""
    return f"{start}{re.escape(word)}(?![a-z])"


SIGNS = {
    "apps": Signs(
        commands="open https",
        words="p2p.apps v1/apps v1/https #apps load-balancers service-ports "
        "Ingress HTTPRoute LoadBalancer NodePort topology.kubernetes.io",
        keys="apps zones",
    ),
    "cluster_test": Signs(commands="test", words="cluster-test"),
    "deploy": Signs(commands="deploy build-archive init fetch", words="build-archive install.sh", keys="deploy"),
    "discovery_dht": Signs(
        commands="relay", words="dht p2p.bootstrap KAIROS_PUBLIC_DHT", keys="bootstrap metered nat_probing"
    ),
    "discovery_mdns": Signs(words="mdns", is_default=True),
    "discovery_portmap": Signs(words="portmap KAIROS_PORTMAP"),
    "discovery_relay": Signs(commands="relay", words="relay relays"),
    "each": Signs(commands="each", words="kairos-each"),
    "engine_k0s": Signs(words="k0s memory_reserve"),
    "engine_k3s": Signs(commands="k3s", words="k3s memory_reserve", is_default=True),
    "engine_kubeadm": Signs(words="kubeadm memory_reserve"),
    "failover": Signs(words="failover v1/loss-risks #losses kairos.io/replicas kairos.io/lost"),
    "fleet": Signs(
        commands="apply backup upgrade rollout restart logs restore move-master definition defragment grow "
        "--all --bundle",
        words="fleet backup backups rollout rollouts move-master defragment key-holders p2p.offsite p2p.retention "
        "v1/blobs v1/inventory v1/remote v1/usage",
        keys="inventory",
    ),
    "images": Signs(
        commands="image", words="p2p.images v1/images #images image-files image-progress image-uses", keys="images"
    ),
    "names": Signs(commands="name", words="p2p.dns p2p.names v1/names .kairos", keys="dns names"),
    "net_kubevip": Signs(words="kubevip eip"),
    "net_vpn": Signs(commands="vpn", words="vpn", is_default=True),
    "net_wireguard": Signs(words="wireguard"),
    "notify": Signs(commands="notify leave remove replace", words="notify ntfy"),
    "os_provider": Signs(words="os_stages agent-provider-kairos"),
    "shares": Signs(words="kairos.io/share", keys="shares"),
    "store_files": Signs(words="ledger_store plugins.store", keys="store"),
    "store_sqlite": Signs(words="sqlite", is_default=True),
    "transport_tls": Signs(words="p2p.transport", keys="tls", is_default=True),
    "volumes": Signs(
        commands="volume leave remove replace restore",  # the last four call it before or after a machine is lost
        words="volume volumes restic PersistentVolumeClaim p2p.offsite p2p.retention",
    ),
}
"""The signs of each plugin, by its directory. A test compares them with what the plugins register."""
