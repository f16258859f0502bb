"""Flags of upstream's `kairos bridge` command that are accepted but ignored, so that old scripts keep working.

Source: mudler/edgevpn at 97f8fed, cmd/util.go; kairos-io/provider-kairos at 547c23a, internal/cli/bridge.go.
"""

from __future__ import annotations

from collections.abc import Sequence

import click

SWITCHES = frozenset((
    "autorelay", "autorelay-static-only", "bootstrap-iface", "holepunch", "limit-enable", "low-profile", "mdns",
    "nat-ratelimit", "natmap", "natservice", "peergate", "peergate-autoclean", "peergate-relaxed", "peerguard",
    "privkey-cache", "qr-code-snapshot", "relay-service", "relay-service-network-only",
))  # fmt: skip

WITH_VALUE = frozenset((
    "aliveness-healthcheck-interval", "aliveness-healthcheck-max-interval", "aliveness-healthcheck-scrub-interval",
    "autorelay-discovery-interval", "autorelay-static-peer", "blacklist", "channel-buffer-size", "concurrency",
    "connection-high-water", "connection-low-water", "dht-announce-maddrs", "discovery-bootstrap-peers",
    "discovery-interval", "ledger-announce-interval", "ledger-state", "ledger-synchronization-interval",
    "libp2p-log-level", "limit-config-conn", "limit-config-conn-inbound", "limit-config-conn-outbound",
    "limit-config-fd", "limit-config-streams", "limit-config-streams-inbound", "limit-config-streams-outbound",
    "limit-file", "limit-scope", "listen-maddrs", "max-connections", "nat-ratelimit-global",
    "nat-ratelimit-interval", "nat-ratelimit-peer", "ownership", "ownership-ttl", "packet-mtu", "peergate-auth",
    "peergate-interval", "privkey-cache-dir", "qr-code-image", "relay-service-acl-refresh",
    "relay-service-buffer-size", "relay-service-max-circuits", "relay-service-max-data",
    "relay-service-max-duration", "relay-service-reservation-ttl", "static-peertable", "timeout", "whitelist",
))  # fmt: skip


class GoFlags(click.Command):
    """A command that also accepts long flags with one dash, as Go programs do: `-config` means `--config`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Add the second dash to known long flags, then parse as usual."""
        known = {name for param in self.params for name in param.opts} | {f"--{name}" for name in SWITCHES | WITH_VALUE}
        return super().parse_args(ctx, [f"-{word}" if f"-{word.partition('=')[0]}" in known else word for word in args])


def pass_over(words: Sequence[str]) -> list[str]:
    """Return the ignored flags among the unparsed arguments. Raises click.UsageError for any other argument."""
    found = []
    rest = list(words)
    while rest:
        word = rest.pop(0)
        name, equals, _ = word.partition("=")
        plain = name.removeprefix("-").removeprefix("-") if word.startswith("-") else ""
        if plain in WITH_VALUE and not equals and rest:
            rest.pop(0)
        elif plain not in SWITCHES | WITH_VALUE:
            raise click.NoSuchOption(name) if word.startswith("-") else click.UsageError(f"unexpected: {word!r}")
        found.append(f"--{plain}")
    return found
