"""A kubelet's credentials: its certificate, and the kubeconfig that refers to that certificate."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from kairos_testing.k3s.authority import issue
from kairos_testing.k3s.pair import Pair, write_private

# As k3s writes it (pkg/daemons/control/deps): with the paths of files, not with their content.
_KUBECONFIG = """apiVersion: v1
clusters:
- cluster:
    server: {server}
    certificate-authority: {agent}/server-ca.crt
  name: local
contexts:
- context:
    cluster: local
    namespace: default
    user: user
  name: Default
current-context: Default
kind: Config
preferences: {{}}
users:
- name: user
  user:
    client-certificate: {agent}/client-kubelet.crt
    client-key: {agent}/client-kubelet.key
"""


def issue_identity(authority: Pair, node: str) -> Pair:
    """Issue a kubelet's certificate, with the names that Kubernetes' Node authorizer expects."""
    return issue(authority, f"system:node:{node}", "system:nodes")


@dataclass(frozen=True, slots=True)
class KubeletIdentity:
    """The certificate and kubeconfig files of a kubelet, in the `agent` subdirectory of the k3s data directory."""

    data: Path

    def save(self, server: str, authority: str, client: Pair) -> None:
        write_private(self.data / "agent/server-ca.crt", authority)
        client.save(self.data / "agent", "client-kubelet")
        self.move(server)

    def move(self, server: str) -> None:
        """Point the kubelet to another server of the same cluster."""
        text = _KUBECONFIG.format(server=server, agent=self.data / "agent")
        write_private(self.data / "agent/kubelet.kubeconfig", text)
