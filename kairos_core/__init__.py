"""Put one shared token on every machine, and a Kubernetes cluster forms by itself.

This package is the node and the plugin contract. A name is public if its module lists it in `__all__`.

The names that this module exports are frozen: import newer ones, and those of `kairos_sdk` and `kairos_app`, from their
own modules. Each is imported on first use, so that commands start quickly. `__init__.pyi` declares them for mypy.
"""

import sys
from typing import Any

from kairos_core.deprecation import MovedModuleFinder

_EXPORTS = {
    "kairos_app.api.client": "ApiClient",
    "kairos_app.api.json_codec": "format_json",
    "kairos_app.api.json_stream": "JsonStream json_table json_tables",
    "kairos_app.api.route": "Call Refusal Route json_response read_body",
    "kairos_app.api.schema": "machine_document",
    "kairos_app.api.server": "serve_http",
    "kairos_app.api.sessions": "sudo_or_own_uid",
    "kairos_app.api.sse": "EventStream encode_event",
    "kairos_app.cli.bridge": "joining_options",
    "kairos_app.cli.kubeconfig": "fetch_kubeconfig",
    "kairos_app.cli.operator_key": "read_operator_keys",
    "kairos_app.cli.options": "api_option complete_nodes json_option watch_option",
    "kairos_app.cli.output": "format_columns print_json printable",
    "kairos_app.cli.progress": "Progress duration_option wait_option",
    "kairos_app.cli.rootless_member": "RootlessMember",
    "kairos_app.cli.signing": "Signer",
    "kairos_app.cli.token": "new_cloud_config",
    "kairos_app.control.interface": "CORE_BUCKETS Control MachineStatus NodeStatus",
    "kairos_app.doctor.agent_log": "agent_log",
    "kairos_app.doctor.config_summary": "ConfigSummary summarize_config",
    "kairos_app.doctor.partial_config": "SettingText read_partial_config",
    "kairos_app.install.this_agent": "restart_agent",
    "kairos_app.install.trial": "Trial TrialStep",
    "kairos_app.install.upgrades": "AgentVersions describe_installation",
    "kairos_core.agent.traffic": "Traffic",
    "kairos_core.cluster.machine_names": "safe_name unique_names unknown_name_message",
    "kairos_core.crypto.identity": "Identity is_signed_by",
    "kairos_core.crypto.keyring": "NetworkKey",
    "kairos_core.crypto.seal": "seal_for unseal",
    "kairos_core.deprecation": "keep_old_names",
    "kairos_core.errors": (
        "ApiServerUnavailableError ConfigError ControlError EngineError ExternalDatastoreError KairosError "
        "NetworkError PluginError ProtocolError StoreError TransportError"
    ),
    "kairos_core.hookspecs": "Register hookimpl",
    "kairos_core.host": "netlink",
    "kairos_core.host.files": "APPLIED_SETTINGS sync_to_disk",
    "kairos_core.host.fingerprint": "boot_id",
    "kairos_core.host.lan_interfaces": "is_lan_interface",
    "kairos_core.host.netlink": "InterfaceAddress interface_addresses",
    "kairos_core.interfaces": (
        "Discovery DiscoveryHost Engine EngineService LedgerStore MAX_DATAGRAM MAX_MESSAGE Network NetworkHost "
        "PeerLink RendezvousNames StoreBatch Stream Transport TransportHost"
    ),
    "kairos_core.interfaces.action": "ActionParameter DashboardAction",
    "kairos_core.interfaces.certificates": "Certificate Certificates",
    "kairos_core.interfaces.datastore": "Datastore Snapshot",
    "kairos_core.interfaces.drainer": "Drainer",
    "kairos_core.interfaces.job": "ClusterInfo Job JobHost Member Metric",
    "kairos_core.interfaces.peer_service": "PeerService",
    "kairos_core.interfaces.service_settings": "ServiceSettings",
    "kairos_core.interfaces.upgrade": "ReleaseFile Upgrader",
    "kairos_core.kubernetes.credentials": "with_server",
    "kairos_core.kubernetes.node_pods": "NodePods",
    "kairos_core.kubernetes.objects": "ClusterObjects has_fields",
    "kairos_core.model": (
        "API_PORT Address AddressRange Attachment EngineState EngineStatus Finding Inbound Join Manifest NodePlan "
        "PeerId PodNetworks Preview Reachability Role Severity Step StepKind"
    ),
    "kairos_core.net.drops": "Drop",
    "kairos_core.net.guest_access": "GuestAccess read_guests write_guests",
    "kairos_core.net.port_ranges": "PortRanges",
    "kairos_core.net.prefixes": "ConnectedNetwork NEVER_ROUTED Prefix Prefixes is_within read_prefixes",
    "kairos_core.net.rate_limit": "RateLimiter",
    "kairos_core.net.vpn_settings": "DEFAULT_ROUTES MAX_ROUTES SHORTEST_PREFIX VpnSettings route_fault",
    "kairos_core.registry.registry": "load_engine",
    "kairos_core.settings": "After Before SecretStr Settings Shown setting",
    "kairos_core.system.tls": "memfd_create",
    "kairos_core.version": "__version__",
    "kairos_core.yaml.parsers": "load_yaml load_yaml_documents",
    "kairos_sdk.datastore.compatibility": "check_restorable version_numbers",
    "kairos_sdk.datastore.files": "SnapshotFiles check_restore_space",
    "kairos_sdk.datastore.operations": "datastore_errors finish_in_thread",
    "kairos_sdk.engine.binary_upgrader": "BinaryUpgrader",
    "kairos_sdk.engine.drain": "ClusterNode Kubectl",
    "kairos_sdk.engine.health": "ElasticIp ask_kubelet server_health",
    "kairos_sdk.engine.kernel_checks": "check_kernel",
    "kairos_sdk.engine.leader_election": "CONTROLLER_LEASE",
    "kairos_sdk.engine.manifests": "format_manifest",
    "kairos_sdk.engine.node_status": "NodeHealth OwnNode",
    "kairos_sdk.firewall.guest_filter": "FilteredGuest GuestFilter",
    "kairos_sdk.host.commands": "locate_program",
    "kairos_sdk.host.connections": "close_connections",
    "kairos_sdk.host.linux": "TCP_NOTSENT_LOWAT pidfd_open pidfd_send_signal spawn_in_session",
    "kairos_sdk.host.listening_ports": "Port check_ports",
    "kairos_sdk.kernel.nft": "delete_table run_nft",
    "kairos_sdk.kernel.reconciler": "KernelReconciler",
    "kairos_sdk.kernel.state": "DesiredLink DesiredState",
    "kairos_sdk.kernel.sysctls": "has_ipv6",
    "kairos_sdk.overlay.entries": "VPN_TOPIC",
    "kairos_sdk.service.apply": "WantedService converge_service",
    "kairos_sdk.service.arguments": "Argument CommandLine argument_value encode_arguments with_arguments",
    "kairos_sdk.service.certificates": "RenewedAtStart read_certificates",
    "kairos_sdk.service.definition": "File Home Service",
    "kairos_sdk.service.detection": "detect_supervisor",
    "kairos_sdk.service.engine_service": "SupervisedService",
    "kairos_sdk.service.installed_files": "Disk DiskState",
    "kairos_sdk.service.log_parser": "LogParser is_same_message",
    "kairos_sdk.service.environment": "node_networks",
    "kairos_sdk.service.supervisor": "Supervisor complete_program run_program",
}
_MODULES = {name: module for module, names in _EXPORTS.items() for name in names.split()}

_ALIASES = {
    "Beacon": "DiscoveryHost",
    "BeaconNames": "RendezvousNames",
    "CardAddress": "InterfaceAddress",
    "Journal": "LogParser",
    "Verdict": "Severity",
    "card_addresses": "interface_addresses",
    "examine_kernel": "check_kernel",
    "examine_ports": "check_ports",
    "is_same_news": "is_same_message",
}
"""Earlier names, which stay supported."""

__all__ = sorted([*_MODULES, *_ALIASES])  # noqa: PLE0605 - sorted() returns a list

sys.meta_path.append(MovedModuleFinder())


def __getattr__(name: str) -> Any:
    """Import a public name on first use (PEP 562)."""
    current = _ALIASES.get(name, name)
    if current not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(__import__(_MODULES[current], fromlist=[current]), current)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
