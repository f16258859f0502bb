"""The names of RKE2's files, and of this engine's."""

from __future__ import annotations

from kairos_sdk.service.definition import Home

PROGRAM = "rke2"
SERVICE = "kairos-rke2"
HOME = Home(state="/var/lib/kairos-engine-rke2", settings="/etc/kairos-engine-rke2")
DATA = "/var/lib/rancher/rke2"
DATABASE = f"{DATA}/server/db"
KUBECONFIG = "/etc/rancher/rke2/rke2.yaml"
HAD_DATABASE = f"{HOME.state}/had-database"  # outside DATA, so that it survives the loss of DATA
NODE_NAME = f"{HOME.state}/node-name"
CANAL_MANIFEST = f"{DATA}/server/manifests/kairos-canal.yaml"
