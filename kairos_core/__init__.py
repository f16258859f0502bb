"""One shared token on every machine, and a Kubernetes cluster grows by itself.

These are the names that a plugin author needs; everything else is internal. Each is loaded at its first use,
so that `kairos --help` and shell completion need not import pydantic and cryptography.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kairos_core.api.client import ApiClient
    from kairos_core.cards import CardAddress, card_addresses
    from kairos_core.cli.columns import format_columns, print_json
    from kairos_core.cli.options import api_option, json_option
    from kairos_core.cli.signing import Signer
    from kairos_core.connections import close_connections
    from kairos_core.errors import (
        ConfigError,
        ControlError,
        EngineError,
        KairosError,
        NetworkError,
        PluginError,
        ProtocolError,
        StoreError,
        TransportError,
    )
    from kairos_core.guest_access import GuestAccess, read_guests, write_guests
    from kairos_core.hookspecs import Register, hookimpl
    from kairos_core.interfaces import (
        MAX_DATAGRAM,
        MAX_MESSAGE,
        Beacon,
        BeaconNames,
        Discovery,
        Engine,
        EngineService,
        LedgerStore,
        Network,
        NetworkHost,
        PeerLink,
        StoreBatch,
        Stream,
        Transport,
        TransportHost,
    )
    from kairos_core.jobs import Job, JobHost, Member
    from kairos_core.kubernetes.credentials import with_server
    from kairos_core.kubernetes.elastic_ip import ElasticIp
    from kairos_core.kubernetes.health import ask_kubelet, server_health
    from kairos_core.kubernetes.kernel import examine_kernel
    from kairos_core.kubernetes.kubectl import ClusterNode, Kubectl
    from kairos_core.kubernetes.leader_election import CONTROLLER_LEASE
    from kairos_core.kubernetes.manifest_text import format_manifest
    from kairos_core.kubernetes.node import NodeHealth, OwnNode
    from kairos_core.kubernetes.objects import ClusterObjects, has_fields
    from kairos_core.lan import is_lan_interface
    from kairos_core.linux import TCP_NOTSENT_LOWAT, memfd_create, pidfd_open, pidfd_send_signal, spawn_in_session
    from kairos_core.model import (
        API_PORT,
        Address,
        AddressRange,
        Attachment,
        EngineState,
        EngineStatus,
        Finding,
        Inbound,
        Join,
        Manifest,
        NodePlan,
        PeerId,
        PodNetworks,
        Preview,
        Role,
        Step,
        StepKind,
        Verdict,
    )
    from kairos_core.ports import Port, examine_ports
    from kairos_core.protocol.drops import Drop
    from kairos_core.protocol.identity import Identity
    from kairos_core.protocol.otp import NetworkKey
    from kairos_core.reachability import Reachability
    from kairos_core.runtime.guest_filter import FilteredGuest, GuestFilter
    from kairos_core.service.arguments import Argument, CommandLine, argument_value
    from kairos_core.service.convergence import WantedService, converge_service
    from kairos_core.service.definition import File, Home, Service
    from kairos_core.service.detection import detect_supervisor
    from kairos_core.service.disk import Disk, DiskState
    from kairos_core.service.journal import Journal, is_same_news
    from kairos_core.service.program import locate_program
    from kairos_core.service.proxy import node_networks
    from kairos_core.service.settings import ServiceSettings
    from kairos_core.service.supervised import SupervisedService
    from kairos_core.service.supervisor import Supervisor, run_program
    from kairos_core.settings import After, Before, SecretStr, Settings, Shown, setting
    from kairos_core.version import __version__
    from kairos_core.vpn_settings import DEFAULT_ROUTES, MAX_ROUTES, SHORTEST_PREFIX, VpnSettings, route_fault
    from kairos_core.yaml_loading import load_yaml, load_yaml_documents

__all__ = [
    "API_PORT",
    "CONTROLLER_LEASE",
    "DEFAULT_ROUTES",
    "MAX_DATAGRAM",
    "MAX_MESSAGE",
    "MAX_ROUTES",
    "SHORTEST_PREFIX",
    "TCP_NOTSENT_LOWAT",
    "Address",
    "AddressRange",
    "After",
    "ApiClient",
    "Argument",
    "Attachment",
    "Beacon",
    "BeaconNames",
    "Before",
    "CardAddress",
    "ClusterNode",
    "ClusterObjects",
    "CommandLine",
    "ConfigError",
    "ControlError",
    "Discovery",
    "Disk",
    "DiskState",
    "Drop",
    "ElasticIp",
    "Engine",
    "EngineError",
    "EngineService",
    "EngineState",
    "EngineStatus",
    "File",
    "FilteredGuest",
    "Finding",
    "GuestAccess",
    "GuestFilter",
    "Home",
    "Identity",
    "Inbound",
    "Job",
    "JobHost",
    "Join",
    "Journal",
    "KairosError",
    "Kubectl",
    "LedgerStore",
    "Manifest",
    "Member",
    "Network",
    "NetworkError",
    "NetworkHost",
    "NetworkKey",
    "NodeHealth",
    "NodePlan",
    "OwnNode",
    "PeerId",
    "PeerLink",
    "PluginError",
    "PodNetworks",
    "Port",
    "Preview",
    "ProtocolError",
    "Reachability",
    "Register",
    "Role",
    "SecretStr",
    "Service",
    "ServiceSettings",
    "Settings",
    "Shown",
    "Signer",
    "Step",
    "StepKind",
    "StoreBatch",
    "StoreError",
    "Stream",
    "SupervisedService",
    "Supervisor",
    "Transport",
    "TransportError",
    "TransportHost",
    "Verdict",
    "VpnSettings",
    "WantedService",
    "__version__",
    "api_option",
    "argument_value",
    "ask_kubelet",
    "card_addresses",
    "close_connections",
    "converge_service",
    "detect_supervisor",
    "examine_kernel",
    "examine_ports",
    "format_columns",
    "format_manifest",
    "has_fields",
    "hookimpl",
    "is_lan_interface",
    "is_same_news",
    "json_option",
    "load_yaml",
    "load_yaml_documents",
    "locate_program",
    "memfd_create",
    "node_networks",
    "pidfd_open",
    "pidfd_send_signal",
    "print_json",
    "read_guests",
    "route_fault",
    "run_program",
    "server_health",
    "setting",
    "spawn_in_session",
    "with_server",
    "write_guests",
]

# Where the names live, what is cheap to import first.
_HOMES = (
    "version",
    "errors",
    "settings",
    "vpn_settings",
    "guest_access",
    "hookspecs",
    "model",
    "jobs",
    "reachability",
    "interfaces",
    "lan",
    "cards",
    "connections",
    "linux",
    "protocol.drops",
    "protocol.identity",
    "protocol.otp",
    "service.definition",
    "service.supervisor",
    "service.disk",
    "service.convergence",
    "service.detection",
    "service.arguments",
    "service.journal",
    "service.program",
    "service.proxy",
    "service.settings",
    "service.supervised",
    "yaml_loading",
    "kubernetes.credentials",
    "kubernetes.health",
    "kubernetes.elastic_ip",
    "kubernetes.kernel",
    "kubernetes.kubectl",
    "kubernetes.leader_election",
    "kubernetes.node",
    "kubernetes.manifest_text",
    "ports",
    "kubernetes.objects",
    "runtime.guest_filter",
    "api.client",
    "cli.options",
    "cli.columns",
    "cli.signing",
)


def __getattr__(name: str) -> Any:
    """Import the home of a public name at its first use (PEP 562)."""
    if name in __all__:
        for home in _HOMES:
            found = vars(import_module(f"{__name__}.{home}")).get(name)
            if found is not None:
                globals()[name] = found
                return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
