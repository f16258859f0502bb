"""Put one shared token on every machine, and a Kubernetes cluster forms by itself.

This module exports the plugin API; everything else is internal. Each name is imported on first use, so that
`kairos --help` and shell completion start quickly. `__init__.pyi` declares the same names for type checkers.
"""

import sys
from typing import Any

from kairos_core.deprecation import MovedModuleFinder

_EXPORTS = {
    "agent.config_summary": "ConfigSummary summarize_config",
    "agent.traffic": "Traffic",
    "api.client": "ApiClient",
    "api.json_codec": "format_json",
    "api.json_stream": "JsonStream json_table json_tables",
    "api.route": "Call Refusal Route json_response read_body",
    "api.schema": "machine_document",
    "api.server": "serve_http",
    "api.sessions": "sudo_or_own_uid",
    "api.sse": "EventStream encode_event",
    "cli.bridge": "joining_options",
    "cli.kubeconfig": "fetch_kubeconfig",
    "cli.operator_key": "read_operator_keys",
    "cli.options": "api_option complete_nodes json_option watch_option",
    "cli.output": "format_columns print_json printable",
    "cli.progress": "Progress WholeSeconds duration_option wait_option",
    "cli.rootless_member": "RootlessMember",
    "cli.signing": "Signer",
    "cli.sudo": "runnable",
    "cli.token": "new_cloud_config",
    "control.interface": "CORE_BUCKETS Control MachineStatus NodeStatus",
    "crypto.identity": "Identity is_signed_by",
    "crypto.keyring": "NetworkKey",
    "crypto.seal": "seal_for unseal",
    "datastore.compatibility": "check_restorable version_numbers",
    "datastore.files": "SnapshotFiles check_restore_space",
    "datastore.operations": "datastore_errors finish_in_thread",
    "deprecation": "keep_old_names",
    "doctor.agent_log": "agent_log",
    "doctor.partial_config": "SettingText read_partial_config",
    "drops": "Drop",
    "errors": (
        "ApiServerUnavailableError "
        "ConfigError ControlError EngineError ExternalDatastoreError KairosError NetworkError PluginError "
        "ProtocolError StoreError TransportError"
    ),
    "guest_access": "GuestAccess read_guests write_guests",
    "health.words": "machine_words",
    "hookspecs": "Register hookimpl",
    "host": "netlink",
    "host.checksums": "parse_checksums",
    "host.commands": "locate_program",
    "host.connections": "close_connections",
    "host.files": "APPLIED_SETTINGS read_text_file sync_to_disk",
    "firewall.guest_filter": "FilteredGuest GuestFilter",
    "host.lan_interfaces": "is_lan_interface",
    "host.listening_ports": "Port check_ports",
    "host.netlink": "InterfaceAddress interface_addresses",
    "install.this_agent": "restart_agent",
    "install.trial": "Trial TrialStep",
    "install.upgrades": "AgentVersions describe_installation",
    "interfaces": (
        "MAX_DATAGRAM MAX_MESSAGE Discovery DiscoveryHost Engine EngineService LedgerStore Network NetworkHost "
        "PeerLink RendezvousNames StoreBatch Stream Transport TransportHost"
    ),
    "interfaces.action": "ActionParameter DashboardAction",
    "interfaces.backup_test": "BackupTest Sandbox",
    "interfaces.certificates": "Certificate Certificates",
    "interfaces.cluster_settings": "ClusterSetting ClusterSettings SettingScope files_in_option",
    "interfaces.datastore": "Datastore Snapshot",
    "interfaces.drainer": "Drainer",
    "interfaces.job": "ClusterInfo Job JobHost Member Metric",
    "interfaces.peer_service": "PeerService",
    "interfaces.upgrade": "ReleaseFile Upgrader",
    "kernel.nft": "delete_table run_nft",
    "kernel.reconciler": "KernelReconciler",
    "kernel.state": "DesiredLink DesiredState",
    "kernel.sysctls": "boot_id has_ipv6",
    "kubernetes.credentials": "with_server",
    "kubernetes.drain": "ClusterNode Kubectl",
    "kubernetes.elastic_ip": "ElasticIp",
    "kubernetes.health": "ask_kubelet server_health",
    "kubernetes.binary_upgrader": "BinaryUpgrader",
    "kubernetes.kernel_checks": "check_kernel",
    "kubernetes.leader_election": "CONTROLLER_LEASE",
    "kubernetes.manifests": "format_manifest",
    "kubernetes.node_pods": "NodePods",
    "kubernetes.node_status": "NodeHealth OwnNode",
    "kubernetes.objects": "ClusterObjects has_fields",
    "linux": "TCP_NOTSENT_LOWAT memfd_create pidfd_open pidfd_send_signal spawn_in_session",
    "machine_names": "safe_name unique_names unknown_name_message",
    "model": (
        "API_PORT Address AddressRange Attachment EngineState EngineStatus Finding Inbound Join Manifest NodePlan "
        "PeerId PodNetworks Preview Reachability Role Severity Step StepKind"
    ),
    "overlay.entries": "VPN_TOPIC",
    "prefixes": "NEVER_ROUTED ConnectedNetwork Prefix Prefixes is_within read_prefixes",
    "port_ranges": "PortRanges",
    "registry.registry": "load_engine",
    "release_names": "release_name",
    "service.apply": "WantedService converge_service",
    "rate_limit": "RateLimiter",
    "service.certificates": "RenewedAtStart read_certificates",
    "service.saved_arguments": "encode_arguments with_arguments",
    "service.arguments": "Argument CommandLine argument_value",
    "service.definition": "File Home Service",
    "service.detection": "detect_supervisor",
    "service.engine_service": "SupervisedService",
    "service.installed_files": "Disk DiskState",
    "service.log_parser": "LogParser is_same_message",
    "service.nested_settings": "NestedSettings leaves_of shown_value",
    "service.proxy": "node_networks",
    "service.settings": "ServiceSettings",
    "service.supervisor": "Supervisor complete_program run_program",
    "settings": "After Before SecretStr Settings Shown setting",
    "version": "__version__",
    "vpn_settings": "DEFAULT_ROUTES MAX_ROUTES SHORTEST_PREFIX VpnSettings route_fault",
    "yaml_loading": "load_yaml load_yaml_documents",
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
    value = globals()[name] = getattr(__import__(f"{__name__}.{_MODULES[current]}", fromlist=[current]), current)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
