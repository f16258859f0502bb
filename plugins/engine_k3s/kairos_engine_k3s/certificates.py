"""The certificates of k3s, below its data directory.

At a start, a server replaces those that expire within 120 days (90 in older releases) and rewrites its kubeconfig,
and every node requests new ones for its kubelet. Source: pkg/daemons/control/deps/deps.go, pkg/agent/config/config.go.
"""

_OF_SERVERS = (
    "server-ca client-ca request-header-ca etcd/server-ca etcd/peer-ca serving-kube-apiserver client-admin "
    "client-kube-apiserver client-controller client-scheduler client-auth-proxy "
    "etcd/client etcd/server-client etcd/peer-server-client"
)
_OF_NODES = "server-ca client-ca serving-kubelet client-kubelet client-kube-proxy"

CERTIFICATES = (
    *(f"server/tls/{name}.crt" for name in _OF_SERVERS.split()),
    *(f"agent/{name}.crt" for name in _OF_NODES.split()),
)
