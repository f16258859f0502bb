"""Generates the firewalld, ufw, iptables or nft commands that allow traffic through a firewall chain. No I/O.

Sources: firewall-cmd(1), ufw(8), iptables(8), nft(8); docs.docker.com, "Packet filtering and firewalls".
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from kairos_sdk.host.nftables import Ruleset

MDNS = "5353/udp"
MDNS_GROUPS = {"ip": "224.0.0.251", "ip6": "ff02::fb"}


@dataclass(frozen=True, slots=True)
class Allowance:
    """The traffic that a firewall must allow.

    The `ports` (such as "2379-2380/tcp") are allowed on the interface `lan`. All traffic is allowed from `interface`
    and from `networks`. MDNS is allowed only to its multicast groups, which routers do not forward: other programs
    share that port, and some answer any host.
    """

    ports: tuple[str, ...] = ()
    interface: str = ""
    networks: tuple[str, ...] = ()
    lan: str = ""

    @property
    def unicast_ports(self) -> list[str]:
        return [port for port in self.ports if port != MDNS]

    @property
    def by_protocol(self) -> dict[str, list[str]]:
        """The ports that are allowed at all addresses."""
        ports: dict[str, list[str]] = {}
        for port in self.unicast_ports:
            numbers, _, protocol = port.partition("/")
            ports.setdefault(protocol, []).append(numbers)
        return ports


@dataclass(frozen=True, slots=True)
class Blocker:
    """A base chain that drops required traffic, and the ruleset that it belongs to."""

    chain: Mapping[str, Any]
    ruleset: Ruleset

    @property
    def manager(self) -> str:
        """The program that manages the chain: firewalld, ufw, iptables or nftables."""
        names = self._siblings
        if self.chain["table"] == "firewalld" or "INPUT_ZONES" in names:
            return "firewalld"
        if any(name.startswith(("ufw-", "ufw6-")) for name in names) and self.chain["name"] in ("INPUT", "FORWARD"):
            return "ufw"
        return "iptables" if "command" in self.chain else "nftables"

    def __str__(self) -> str:
        if self.manager == "iptables":
            docker = " (Docker sets its policy)" if self._is_dockers else ""
            return f"the chain {self.chain['name']} of {self.chain['command']}{docker}"
        return f"the chain {self._path!r} of nftables" if self.manager == "nftables" else self.manager

    def commands(self, allowed: Allowance) -> Iterator[str]:
        """Yield the commands that let the traffic through this chain. For forwarded traffic, replies are included."""
        writers = {"firewalld": self._firewalld, "ufw": self._ufw, "iptables": self._iptables}
        return writers.get(self.manager, self._nftables)(allowed)

    @property
    def _siblings(self) -> list[str]:
        chains = (entry["chain"] for entry in self.ruleset if "chain" in entry)
        return [each["name"] for each in chains if all(each[key] == self.chain[key] for key in ("family", "table"))]

    @property
    def _path(self) -> str:
        return f"{self.chain['family']} {self.chain['table']} {self.chain['name']}"

    @property
    def _forwards(self) -> bool:
        return bool(self.chain["hook"] == "forward")

    @property
    def _is_dockers(self) -> bool:
        return self._forwards and "DOCKER-USER" in self._siblings

    def _networks(self, allowed: Allowance, family: str) -> list[str]:
        is_seen = self.chain["family"] in (family, "inet")
        return [each for each in allowed.networks if is_seen and (":" in each) == (family == "ip6")]

    def _mdns_groups(self, allowed: Allowance) -> dict[str, str]:
        """Return the multicast groups to allow in this chain, by family."""
        groups = MDNS_GROUPS.items() if MDNS in allowed.ports else ()
        return {family: group for family, group in groups if self.chain["family"] in (family, "inet")}

    def _nftables(self, allowed: Allowance) -> Iterator[str]:
        insert = f"nft insert rule {shlex.join(self._path.split())}"
        for protocol, ports in allowed.by_protocol.items():
            yield f"{insert} {protocol} dport '{{ {', '.join(ports)} }}' accept"
        for family, group in self._mdns_groups(allowed).items():
            yield f"{insert} {family} daddr {group} udp dport 5353 accept"
        if allowed.interface:
            yield f"{insert} iifname {allowed.interface} accept"
        for family in ("ip", "ip6"):
            if networks := self._networks(allowed, family):
                yield f"{insert} {family} saddr '{{ {', '.join(networks)} }}' accept"
        if self._forwards and not allowed.networks:
            yield f"{insert} oifname {allowed.interface} ct state established,related accept"
        elif self._forwards:
            yield f"{insert} ct state established,related accept"

    def _iptables(self, allowed: Allowance) -> Iterator[str]:
        insert = f"{self.chain['command']} -I {self.chain['name']}"
        for protocol, ports in allowed.by_protocol.items():
            yield f"{insert} -p {protocol} -m multiport --dports {','.join(ports).replace('-', ':')} -j ACCEPT"
        for group in self._mdns_groups(allowed).values():
            yield f"{insert} -d {group} -p udp --dport 5353 -j ACCEPT"
        if allowed.interface:
            yield f"{insert} -i {allowed.interface} -j ACCEPT"
        yield from (f"{insert} -s {network} -j ACCEPT" for network in self._networks(allowed, self.chain["family"]))
        if self._forwards:
            towards = f" -o {allowed.interface}" if not allowed.networks else ""
            yield f"{insert}{towards} -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"

    def _ufw(self, allowed: Allowance) -> Iterator[str]:
        rules = (entry["rule"] for entry in self.ruleset if "rule" in entry)
        is_denying = any(
            re.fullmatch("ufw6?-user-(input|forward)", rule["chain"]) and {"drop", "reject"} & set(rule["expr"][-1])
            for rule in rules
            if rule["expr"]
        )
        allow = f"ufw {'route ' * self._forwards}{'prepend ' * is_denying}allow"  # the first matching rule decides
        for protocol, ports in allowed.by_protocol.items():
            yield f"{allow} proto {protocol} to any port {','.join(ports).replace('-', ':')}"
        if groups := self._mdns_groups(allowed):
            # Only ufw's IPv4 rules are read. It refuses an IPv6 address unless it filters IPv6.
            for group in dict.fromkeys((MDNS_GROUPS["ip"], *groups.values())):
                yield f"{allow} proto udp to {group} port 5353"
        if allowed.interface:
            yield f"{allow} in on {allowed.interface}"
        yield from (f"{allow} from {network}" for network in allowed.networks)

    def _firewalld(self, allowed: Allowance) -> Iterator[str]:
        command = "firewall-cmd --permanent"
        in_zone = " ".join((command, *self._zone(allowed.lan)))
        if allowed.unicast_ports:
            yield " ".join((in_zone, *(f"--add-port={port}" for port in allowed.unicast_ports)))
        if MDNS in allowed.ports:
            yield f"{in_zone} --add-service=mdns"
        if allowed.interface:
            yield f"{command} --zone=trusted --add-interface={allowed.interface}"
        if allowed.networks:
            yield " ".join((command, "--zone=trusted", *(f"--add-source={each}" for each in allowed.networks)))
        yield "firewall-cmd --reload"

    def _zone(self, interface: str) -> list[str]:
        """Return the option that names firewalld's zone of an interface; nothing if the default zone applies."""
        for entry in self.ruleset:
            parts = entry.get("rule", {}).get("expr", ())
            if any(part.get("match", {}).get("right") == interface for part in parts):
                target = (parts[-1].get("goto") or parts[-1].get("jump") or {}).get("target", "")
                if zone := re.fullmatch(r"(?:filter_)?IN_(?!policy_)([\w-]+)", target):
                    return [f"--zone={zone[1]}"]
        return []
