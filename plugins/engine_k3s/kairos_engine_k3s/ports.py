"""The ports that k3s listens on, and those that `p2p.vpn.firewall` closes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from kairos_core import Finding, Inbound, Severity
from kairos_engine_k3s.arguments import component_value
from kairos_engine_k3s.dual_stack import is_network
from kairos_engine_k3s.flag_mistakes import RANGES
from kairos_engine_k3s.launch import Launch
from kairos_sdk.host.listening_ports import Port, check_ports
from kairos_sdk.service.arguments import argument_value

_TUNNELS = {"vxlan": "8472/udp", "wireguard-native": "51820-51821/udp"}
_WITHOUT_TUNNEL = ("host-gw", "none", "tailscale")
_OURS = frozenset(("k3s",))
_BALANCER_LABEL = "svccontroller.k3s.cattle.io/enablelb"


def examine_launches(root: Path, launches: Iterable[Launch]) -> Finding:
    """Check whether another program already uses a port that k3s needs in any of the given configurations."""
    ports = dict.fromkeys(port for launch in launches for port in ports_of(launch))
    return check_ports("Kubernetes ports", tuple(ports), _OURS, root)


def examine_web_ports(root: Path, launches: Iterable[Launch]) -> Iterator[Finding]:
    """Yield a finding if a program listens on a port whose traffic ServiceLB would redirect to Traefik.

    ServiceLB's pods have host ports, so the program would keep its socket, and lose its visitors without an error.
    """
    if any(map(_serves_traefik, launches)):
        remedy = "add --disable=servicelb to k3s.args on all machines"
        ports = [Port("tcp", number, "k3s' ingress controller", remedy) for number in (80, 443)]
        found = check_ports("web ports", ports, _OURS, root)
        if found.verdict is not Severity.OK:
            yield replace(found, code="web-ports-in-use", subject="")


def _serves_traefik(launch: Launch) -> bool:
    """Once any node has the label, ServiceLB runs only where it is true. Source: pkg/cloudprovider/servicelb.go."""
    labels = (text.removeprefix("--node-label=").partition("=") for text in launch.effective)
    is_excluded = any(name == _BALANCER_LABEL and value != "true" for name, _, value in labels)
    disabled = {name.strip() for name in launch.of_cluster("disable").split(",")}
    return launch.runs_node and not is_excluded and disabled.isdisjoint(("servicelb", "traefik"))


def ports_of(launch: Launch) -> Iterator[Port]:
    """Yield the ports that k3s is going to listen on. Source: docs.k3s.io, cli/server and cli/agent."""
    block = "k3s.args" if launch.is_server else "k3s-agent.args"
    kubelet = _number(component_value(launch.effective, "kubelet-arg", "port"), 10250)
    yield Port("tcp", kubelet, "the kubelet", f"set --kubelet-arg=port=NUMBER in {block}")
    if launch.is_server:
        yield from _server_ports(launch)
    else:
        balancer = launch.port_of("lb-server-port", 6444)
        yield Port("tcp", balancer, "the API server load balancer", "set --lb-server-port in k3s-agent.args")
    yield from (Port("tcp", number, "the embedded registry") for number in _registry_ports(launch))
    if launch.has_etcd:
        yield from (Port("tcp", number, "etcd") for number in (2379, 2380))


def _server_ports(launch: Launch) -> Iterator[Port]:
    """Yield the ports of the API and the supervisor. Source: k3s-io/k3s, pkg/daemons/control/server.go (defaults)."""
    api = launch.api_port
    remedy = "set --{} in k3s.args of all masters"
    yield Port("tcp", api, "the Kubernetes API", remedy.format("https-listen-port"))
    if launch.port != api:
        yield Port("tcp", launch.port, "joining nodes", remedy.format("supervisor-port"))
    behind = launch.port_of("apiserver-port", api + 1)
    if behind != api:
        flag = "https-listen-port" if behind == api + 1 else "apiserver-port"
        yield Port("tcp", behind, "the internal API server", remedy.format(flag))


def _registry_ports(launch: Launch) -> tuple[int, ...]:
    """Return the ports that the embedded registry adds. Source: docs.k3s.io, installation/registry-mirror."""
    if not launch.master.is_on("embedded-registry"):
        return ()
    return (5001,) if launch.is_server else (5001, launch.master.port)


def inbound_of(launch: Launch, tunnel_ports: Iterable[int] = ()) -> Inbound:
    """Return this node's ports that other nodes and pods must reach, and the pod and Service networks.

    Pod traffic between nodes uses VXLAN unless `--flannel-backend` says otherwise. `tunnel_ports` are further UDP ports
    of flannel.
    Source: docs.k3s.io, installation/requirements.
    """
    flags = launch.master.effective
    api = tuple(f"{number}/tcp" for number in dict.fromkeys((launch.api_port, launch.port)) if launch.is_server)
    ports = list(api)
    ports += ["2379-2380/tcp"] if launch.has_etcd else []
    ports += [f"{_number(component_value(launch.effective, 'kubelet-arg', 'port'), 10250)}/tcp"]
    ports += _tunnels(argument_value(flags, "flannel-backend") or "vxlan", tunnel_ports)
    ports += [f"{number}/tcp" for number in _registry_ports(launch)]
    given = (launch.of_cluster(name) or default for name, default in RANGES.items())
    ranges = tuple(each for text in given for each in text.split(",") if is_network(each))
    return Inbound(
        tuple(ports),
        ranges,
        api,
        has_custom_cni=launch.has_custom_cni,
        bindings=_bindings(launch),
        bound_ports=_bound_ports(ports, api),
        commands=("k3s server", "k3s agent"),
        server_port=launch.port,
    )


def _tunnels(backend: str, further: Iterable[int]) -> list[str]:
    """Return the ports of a flannel backend. One of a later k3s may use any that the others use."""
    if backend in _WITHOUT_TUNNEL:
        return []
    usual = [_TUNNELS[backend]] if backend in _TUNNELS else _TUNNELS.values()
    return list(dict.fromkeys([*usual, *(f"{port}/udp" for port in further)]))


def _bindings(launch: Launch) -> tuple[tuple[str, str], ...]:
    """Return the flags that choose where other nodes connect. Only `replace_args` can leave out Kairos' own.

    Without --node-ip, k3s takes the address of --flannel-iface. Without that, both take the default route's interface.
    Source: k3s-io/k3s, pkg/agent/config/config.go and pkg/agent/flannel/flannel.go (LookupExtInterface).
    """
    names = ["node-ip", "advertise-address"]
    if not launch.has_custom_cni:
        names.append("node-external-ip" if launch.master.is_on("flannel-external-ip") else "flannel-iface")
    given = {f"--{name}": value for name in names if (value := argument_value(launch.effective, name))}
    interface = argument_value(launch.effective, "flannel-iface")
    if "--node-ip" not in given:
        given["replace_args"] = interface or Inbound.DEFAULT_ROUTE
    if not interface and not launch.has_custom_cni:
        given["--flannel-iface"] = Inbound.DEFAULT_ROUTE
    return tuple(given.items())


def _bound_ports(ports: Sequence[str], api: tuple[str, ...]) -> dict[str, tuple[str, ...]]:
    tunnels = tuple(port for port in ports if port.endswith("/udp"))
    of_node = tuple(port for port in ports if port not in tunnels)
    return {
        "--node-ip": of_node,
        "replace_args": of_node,
        "--advertise-address": api,
        "--flannel-iface": tunnels,
        "--node-external-ip": tunnels,
    }


def _number(text: str | None, usual: int) -> int:
    return int(text) if text and text.isdecimal() else usual
