"""Maps kube-vip's configuration fields to the environment variables that set them. No I/O.

Fields are written as kube-vip's YAML writes them, without regard to case; a variable's own name works too.
Source: kube-vip v1.2, pkg/kubevip/config_types.go, config_bgp.go, config_envvar.go and config_environment.go.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from kairos_core import ConfigError

KUBECONFIG = "k8sConfigFile"
"""The field for the kubeconfig that a static Pod mounts, since it has no service account. It sets no variable."""

VARIABLES: Mapping[str, str] = {
    "logging": "vip_loglevel",
    "enableARP": "vip_arp",
    "arpBroadcastRate": "vip_arpRate",
    "port": "port",
    "instanceName": "instance_name",
    "leaseNodeName": "vip_nodename",
    "loInterfaceGlobalScope": "vip_interfaceloglobal",
    "servicesInterface": "vip_servicesinterface",
    "allowInterfaceNotUp": "vip_allow_interface_not_up",
    "vipSubnet": "vip_subnet",
    "skipDAD": "vip_skipdad",
    "dnsDualStackMode": "dns_mode",
    "dhcpDualStackMode": "dhcp_mode",
    "dhcpBackoffAttempts": "dhcp_backoff_attempts",
    "enableControlPlane": "cp_enable",
    "namespace": "cp_namespace",
    "detectControlPlane": "cp_detect",
    "kubernetesAddr": "kubernetes_addr",
    "ddns": "vip_ddns",
    "singleNode": "vip_singlenode",
    "startAsLeader": "vip_startleader",
    "enableServices": "svc_enable",
    "serviceNamespace": "svc_namespace",
    "servicesLeaseName": "svc_leasename",
    "enableServicesElection": "svc_election",
    "perServiceElectionOnDemand": "per_service_election_on_demand",
    "lbClassOnly": "lb_class_only",
    "lbClassName": "lb_class_name",
    "lbClassNameLegacyHandling": "lb_class_legacy_handling",
    "enableServiceSecurity": "enable_service_security",
    "kubernetesLeaderElection.enableLeaderElection": "vip_leaderelection",
    "kubernetesLeaderElection.leaseName": "vip_leasename",
    "kubernetesLeaderElection.leaseDuration": "vip_leaseduration",
    "kubernetesLeaderElection.renewDeadline": "vip_renewdeadline",
    "kubernetesLeaderElection.retryPeriod": "vip_retryperiod",
    "kubernetesLeaderElection.leaseAnnotations": "vip_leaseannotations",
    "loseLeadership": "vip_loseleadership",
    "loseLeadershipTimeoutSeconds": "vip_loseleadership_timeout_seconds",
    "preserveVipOnLeadershipLoss": "vip_preserve_on_leadership_loss",
    "enableNodeLabeling": "enable_node_labeling",
    "annotations": "annotation",
    "enableWireguard": "vip_wireguard",
    "enableRoutingTable": "vip_routingtable",
    "routingTableID": "vip_routingtableid",
    "routingTableType": "vip_routingtabletype",
    "routingProtocol": "vip_routingprotocol",
    "cleanRoutingTable": "vip_cleanroutingtable",
    "enableBGP": "bgp_enable",
    "bgpAttachIPToInterface": "bgp_attach_ip_to_interface",
    "bgpConfig.routerID": "bgp_routerid",
    "bgpConfig.as": "bgp_as",
    "bgpConfig.sourceIF": "bgp_sourceif",
    "bgpConfig.sourceIP": "bgp_sourceip",
    "bgpConfig.holdTime": "bgp_hold_time",
    "bgpConfig.keepaliveInterval": "bgp_keepalive_interval",
    "bgpConfig.mpbgpNexthop": "mpbgp_nexthop",
    "bgpConfig.mpbgpIPv4": "mpbgp_ipv4",
    "bgpConfig.mpbgpIPv6": "mpbgp_ipv6",
    "bgpConfig.zebra.enabled": "zebra_enable",
    "bgpConfig.zebra.url": "zebra_url",
    "bgpConfig.zebra.version": "zebra_version",
    "bgpConfig.zebra.softwareName": "zebra_software_name",
    "bgpRouterInterface": "bgp_routerinterface",
    "bgpPeerConfig.address": "bgp_peeraddress",
    "bgpPeerConfig.as": "bgp_peeras",
    "bgpPeerConfig.password": "bgp_peerpass",
    "bgpPeerConfig.multiHop": "bgp_multihop",
    "bgpPeers": "bgp_peers",
    "controlPlaneHealthCheck.address": "control_plane_health_check_address",
    "controlPlaneHealthCheck.periodSeconds": "control_plane_health_check_period_seconds",
    "controlPlaneHealthCheck.timeoutSeconds": "control_plane_health_check_timeout_seconds",
    "controlPlaneHealthCheck.failureThreshold": "control_plane_health_check_failure_threshold",
    "controlPlaneHealthCheck.caPath": "control_plane_health_check_ca_path",
    "enableLoadBalancer": "lb_enable",
    "lbPort": "lb_port",
    "lbForwardingMethod": "lb_fwdmethod",
    "prometheusHTTPServer": "prometheus_server",
    "egressPodCidr": "egress_podcidr",
    "egressServiceCidr": "egress_servicecidr",
    "egressWithNftables": "egress_withnftables",
    "egressClean": "egress_clean",
    "enableInternalSNAT": "egress_enableinternalsnat",
    "enableEndpoints": "enable_endpoints",
    "disableServiceUpdates": "disable_service_updates",
    "mirrorDestInterface": "mirror_dest_interface",
    "iptablesBackend": "iptables_backend",
    "backendHealthCheckInterval": "backend_health_check_interval",
    "healthCheckPort": "health_check_port",
    "enableUPNP": "enable_upnp",
    "configFile": "config_file",
    "debounceTime": "debounce_time",
}

FLAGS: Mapping[str, str] = {"debounce_time": "debounceTime"}
"""Variables that kube-vip declares but never reads, each with the flag that it does read (cmd/kube-vip.go)."""

_LEASE = ("vip_leaseduration", "vip_renewdeadline", "vip_retryperiod")
_LEASE_DEFAULTS = ((15, 10, 2), (5, 3, 1))
"""Lease timings in seconds: kube-vip's defaults, and shorter ones that fit a short configured lease."""

_MODES = ("vip_arp", "bgp_enable", "vip_routingtable")
_LEADER_ELECTION = "kubernetesLeaderElection."
_ELSEWHERE = {"address": "kubevip.eip", "vip": "kubevip.eip", "interface": "kubevip.interface"}
_ALWAYS_ON = {"vip_arp", "cp_enable", "vip_leaderelection"}
_OFF_WHEN_ROUTED = {"vip_arp", "vip_leaderelection"}
_ROUTED_BY = ("bgp_enable", "vip_routingtable")


def environment_of(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment variables for the fields in `kubevip.config`.

    Raises ConfigError for an unknown field (suggesting the closest one), for a field that Kairos sets itself, and for
    combinations with which kube-vip does not start.
    """
    variables: dict[str, str] = {}
    paths: dict[str, str] = {}
    for path, value in _leaves(config):
        if path.lower() != KUBECONFIG.lower():
            name = _variable(path)
            variables[name] = _format(path, value)
            paths[name] = path
    for name in sorted(_ALWAYS_ON - (_OFF_WHEN_ROUTED if is_routed(variables) else set())):
        if variables.get(name, "true") != "true":
            raise ConfigError(
                f"kubevip.config.{paths[name]} is {variables[name]}, but the elastic IP of the control plane needs "
                "the value true. Remove the setting, or set kubevip.enable: false"
            )
    _check_mode(variables, paths)
    lease_of(variables)
    return variables


def lease_of(variables: Mapping[str, str]) -> dict[str, str]:
    """Return kube-vip's leaseDuration, renewDeadline and retryPeriod, with compatible defaults for unset values.

    Raises ConfigError for timings that client-go rejects (tools/leaderelection, NewLeaderElector).
    """
    for defaults in _LEASE_DEFAULTS:
        lease = {name: variables.get(name, str(default)) for name, default in zip(_LEASE, defaults, strict=True)}
        with suppress(ValueError):
            duration, deadline, retry = map(int, lease.values())
            if retry > 0 and duration > deadline and 5 * deadline > 6 * retry:
                return lease
    raise ConfigError(
        "kubevip.config.leaseDuration must be greater than renewDeadline, and renewDeadline greater than 1.2 times "
        "retryPeriod, in whole seconds. Set all three (the defaults are 15, 10 and 2)"
    )


def _check_mode(variables: Mapping[str, str], paths: Mapping[str, str]) -> None:
    """Raise ConfigError if several modes are enabled, because kube-vip would then exit (see its cmd/kube-vip.go)."""
    if variables.get("vip_wireguard") == "true":
        raise ConfigError(
            f"kubevip.config.{paths['vip_wireguard']} is not supported: the elastic IP is announced by ARP, BGP or the "
            "routing table, and kube-vip runs in one mode only. Remove it"
        )
    modes = [f"kubevip.config.{paths[name]}" for name in _MODES if variables.get(name) == "true"]
    if len(modes) > 1:
        raise ConfigError(f"{' and '.join(modes)} are set, but kube-vip runs in one mode only. Keep one of them")


def is_routed(variables: Mapping[str, str]) -> bool:
    """Return True if kube-vip announces the elastic IP by BGP or the routing table instead of ARP."""
    return any(variables.get(name) == "true" for name in _ROUTED_BY)


def names_of_fields() -> frozenset[str]:
    """Return the lower-case names of all kube-vip fields. For a dotted name, only the first part is returned."""
    return frozenset(name.partition(".")[0] for name in (*_known(), *_ELSEWHERE))


def kubeconfig_of(config: Mapping[str, Any]) -> str | None:
    """Return the path of the kubeconfig configured for a static Pod, or None."""
    return next((str(value) for path, value in _leaves(config) if path.lower() == KUBECONFIG.lower()), None)


def _leaves(config: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in config.items():
        path = f"{prefix}{key}"
        if isinstance(value, Mapping) and not path.lower().endswith("annotations"):
            yield from _leaves(value, f"{path}.")
        elif value is not None:
            yield path, value


def _variable(path: str) -> str:
    import difflib  # noqa: PLC0415 - only a mistake needs it

    wanted = path.lower()
    if wanted in _ELSEWHERE:
        raise ConfigError(
            f"kubevip.config.{path} cannot be set, because Kairos sets it: use {_ELSEWHERE[wanted]} instead"
        )
    known = _known()
    if wanted in known:
        return known[wanted]
    nearest = difflib.get_close_matches(wanted, known, n=1)
    advice = f"did you mean {_written(nearest[0])}?" if nearest else "see the environment variables of kube-vip"
    raise ConfigError(f"kubevip.config.{path} is not a kube-vip field: {advice}")


def _known() -> dict[str, str]:
    known = {variable.lower(): variable for variable in VARIABLES.values()}
    known |= {field.lower(): variable for field, variable in VARIABLES.items()}
    # Upstream Kairos accepts the leader election fields with and without their section.
    known |= {
        field.removeprefix(_LEADER_ELECTION).lower(): variable
        for field, variable in VARIABLES.items()
        if field.startswith(_LEADER_ELECTION)
    }
    return known | {KUBECONFIG.lower(): ""}


def _written(lowered: str) -> str:
    fields = [*VARIABLES, *(field.removeprefix(_LEADER_ELECTION) for field in VARIABLES), KUBECONFIG]
    return next((field for field in fields if field.lower() == lowered), lowered)


def _format(path: str, value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return ",".join(_format(path, item) for item in value)
    if isinstance(value, Mapping):
        return json.dumps(dict(value), sort_keys=True)
    if isinstance(value, str | int | float):
        return str(value)
    raise ConfigError(f"kubevip.config.{path} is a {type(value).__name__}; expected a string, a number, true or false")
