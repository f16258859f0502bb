"""Takes out of k3s' flags those that Kairos computes at each start, which a hand-back must not turn into constants.

Each gives way to the owner's value from before the adoption, or to k3s' own choice. It stays only if k3s would
otherwise run as another Node, or could not join. Source: k3s-io/k3s, pkg/cli/agent/agent.go and pkg/util/net.go.
"""

from __future__ import annotations

import json
import re
import socket
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from kairos_engine_k3s.adoption.first_command import InstallerCommand
from kairos_engine_k3s.adoption.installation import Installation
from kairos_engine_k3s.adoption.translation import Addresses
from kairos_engine_k3s.launch import USERS_FLAGS
from kairos_engine_k3s.server_directory import ServerDirectory
from kairos_engine_k3s.tokens import password
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk

_RESERVE = re.compile(r"--kubelet-arg=(system|kube)-reserved=memory=\d+Mi")
_CONNECT_TIME = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputedFlags:
    """The k3s that Kairos runs (`now`), and the owner's `first` command. `adopted` is the summary of the adoption.

    On a machine that Kairos has added, or whose role has changed, `first` has no flags and `adopted` is empty.
    """

    now: Installation
    first: InstallerCommand
    adopted: Mapping[str, Any]
    addresses: Addresses
    disk: Disk = field(repr=False)

    def without(self, flags: Sequence[Argument]) -> list[Argument]:
        """Return the flags that k3s needs without Kairos. Blocks. Raises EngineError."""
        users = {*json.loads(self.disk.read(USERS_FLAGS) or "[]"), *map(str, self.first.flags)}
        users |= set(map(str, self.first.configured))
        computed = [each for each in flags if str(each) not in users]
        names = {each.name for each in computed}
        replaced = self._network(names) | self._name(names) | self._join(names)
        dropped = [each for each in computed if self._describes_machine(each)]
        kept = [each for each in flags if each.name not in replaced and each not in dropped]
        return kept + [each for arguments in replaced.values() for each in arguments]

    def has_lost_its_server(self) -> bool:
        """Return True if the URL of the first command no longer leads to this cluster, while Kairos' own does."""
        first = self.first.value("server")
        now = self.now.value("server")
        if not first or not now or first == now:
            return False
        authority = self.disk.read(f"{self.now.launch.data_directory}/agent/server-ca.crt") or ""
        return not is_server_of(authority, first) and is_server_of(authority, now)

    @property
    def _node_addresses(self) -> list[str]:
        return [each.strip() for value in self.now.values("node-ip") for each in value.split(",")]

    def _describes_machine(self, flag: Argument) -> bool:
        """k3s puts the node's address into its certificate by itself. The reserve follows the size of the memory."""
        if flag.name == "tls-san":
            return flag.value in (*self._node_addresses, *self.addresses.candidates)
        return bool(_RESERVE.fullmatch(str(flag)))

    def _network(self, computed: set[str]) -> dict[str, list[Argument]]:
        """k3s takes the address of --flannel-iface, or else that of the default route's interface."""
        addresses = self.addresses
        own = self._node_addresses
        if not own:
            return {}
        replaced: dict[str, list[Argument]] = {}
        interface = addresses.interfaces.get(own[0])
        tunnel = self.now.value("flannel-iface")
        # The settings have a flag from the adoption wherever Kairos could have chosen another value than k3s.
        is_from_adoption = bool(self.adopted) and tunnel != interface and not self.first.value("flannel-iface")
        if tunnel == addresses.default_interface and ("flannel-iface" in computed or is_from_adoption):
            replaced["flannel-iface"] = []
            tunnel = ""
        was_chosen = own[0] == self.adopted.get("address") and not self.first.value("node-ip")
        is_open = "node-ip" in computed or (was_chosen and own != list(addresses.candidates))
        # With --flannel-iface, k3s does not start if that interface has a second IPv4 address.
        ipv4 = [each for each, name in addresses.interfaces.items() if name == interface and ":" not in each]
        is_certain = own == ipv4 or (was_chosen and (not tunnel or ipv4 == own[:1]))
        if is_open and is_certain and interface == (tunnel or addresses.default_interface):
            replaced["node-ip"] = []
        external = ",".join(self.now.values("node-external-ip")).partition(",")[0]
        if self.now.value("advertise-address") == external and not self.first.value("advertise-address"):
            replaced["advertise-address"] = []
        return replaced

    def _name(self, computed: set[str]) -> dict[str, list[Argument]]:
        """k3s takes the host name in lower case, and adds its id to the name with --with-node-id."""
        name = self.now.value("node-name")
        own = (self.first.value("node-name") or socket.gethostname()).lower()
        if self.first.value("with-node-id") == "true":
            is_same = name == self.adopted.get("name") and name.rpartition("-")[0] == own
        else:
            is_same = name == own
        if not is_same or ("node-name" not in computed and not self.first.value("node-name")):
            return {}
        return {each: self.first.arguments(each) for each in ("node-name", "with-node-id")}

    def _join(self, computed: set[str]) -> dict[str, list[Argument]]:
        launch = self.now.launch
        datastore = ServerDirectory(self.disk, launch.data_directory).kind if launch.is_server else None
        is_member = bool(self.adopted) and datastore == "etcd"  # it starts without --server and --cluster-init
        joins = bool(self.now.value("server"))
        replaced: dict[str, list[Argument]] = {}
        if is_member:
            replaced["cluster-init"] = self.first.arguments("cluster-init")
        if "server" in computed or not joins:
            may_stay = bool(self.first.value("server")) and (is_member or not launch.is_server)
            if may_stay and not self.has_lost_its_server():
                replaced["server"] = self.first.arguments("server")
                joins = True
            elif is_member and not self.first.value("server"):
                replaced["server"] = []
                joins = False
        token = "" if self.now.value("token-file") else self.now.value("token")
        if token and password(token) == password(self._first_token(joins=joins)):
            replaced |= {each: self.first.arguments(each) for each in ("token", "token-file")}
        return replaced

    def _first_token(self, *, joins: bool) -> str:
        """A file overrides --token. A server that has neither, and joins no other, takes the one in its directory."""
        file = self.first.value("token-file")
        if not file and not self.first.value("token") and self.now.launch.is_server and not joins:
            file = f"{self.now.launch.data_directory}/server/token"
        return (self.disk.read(file) or "").strip() if file else self.first.value("token")


def is_server_of(authority: str, url: str) -> bool:
    """Return True if this URL answers with a certificate from the cluster's authority, which is in PEM. Blocks."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # k3s, too, reaches its server through a load balancer on the loopback address
    try:
        context.load_verify_locations(cadata=authority)
        parts = urlsplit(url)
        with socket.create_connection((parts.hostname, parts.port or 443), _CONNECT_TIME) as connection:
            context.wrap_socket(connection).close()
    except OSError, ValueError:
        return False
    return True


def constants_among(flags: Sequence[Argument], disk: Disk) -> list[str]:
    """Return those of these flags that have an address which Kairos has chosen, and which is now fixed."""
    users = json.loads(disk.read(USERS_FLAGS) or "[]")
    with_address = (each for each in flags if each.name in ("advertise-address", "node-ip", "server"))
    return [str(each) for each in with_address if str(each) not in users]
