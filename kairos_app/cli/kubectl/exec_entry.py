"""Gives a kubeconfig an `exec` entry that starts the bridge, and stores the credential that the entry prints.

client-go skips that entry if the user also has a certificate, so the certificate moves to a private file. Source:
client-go, plugin/pkg/client/auth/exec/exec.go.
"""

import json
import os
import sys
import time
from base64 import b64decode
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from kairos_app.api.clusters import Cluster, cache_directory, cluster_of
from kairos_app.api.status import StatusDocument
from kairos_app.credential_shortcut import API_VERSION
from kairos_core.errors import ConfigError
from kairos_sdk.system.variables import variables_to_save
lazy from kairos_app.cli.kubectl.sudo_user import SudoUser

RETRY_RENEWAL = 3600.0
"""Seconds between two attempts to replace a certificate that is in the last third of its life."""

_INHERITED = (
    "KAIROS_CLUSTER_CONFIG",
    "KAIROS_OPERATOR_KEY",
    "XDG_CONFIG_HOME",
    "XDG_CACHE_HOME",
    "KAIROS_PUBLIC_DHT",
    "KAIROS_PORTMAP",
)
"""Variables that are saved in the kubeconfig, because a graphical program does not get them from the shell."""


def with_exec_entry(kubeconfig: str, status: StatusDocument) -> str:
    """Make a kubeconfig start the bridge that it came from; `status` is that bridge's. Raises KairosError.

    The kubeconfig is returned unchanged if it is an agent's, or if this user has no file for the cluster.
    """
    cluster = _cluster_of_bridge(status)
    if cluster is None:
        return kubeconfig
    save_credential(cluster, kubeconfig)
    return _with_entry(kubeconfig, cluster)


def with_users_exec_entry(kubeconfig: str, status: StatusDocument, user: SudoUser) -> str:
    """Like `with_exec_entry`, but for the user of sudo, whose own bridge fetches the credential. Raises KairosError.

    That bridge has no tunnel, so its local port replaces a master's address in the VPN.
    """
    from kairos_app.doctor.config_summary import summarize_config
    from kairos_app.kubeconfig.api_servers import balancer_port
    from kairos_app.kubeconfig.rewrite import format_yaml, parse
    from kairos_core.host.files import read_documents

    cluster = _cluster_of_bridge(status)
    if cluster is None or not user.owns(cluster.file) or not status["cluster_id"]:
        return kubeconfig
    subnet = summarize_config(read_documents([cluster.file])).vpn_subnet
    config = parse(kubeconfig)
    entry = config["clusters"][0]["cluster"]
    try:
        server = ip_address(urlsplit(entry["server"]).hostname or "")
    except ValueError:  # the name of an external load balancer
        return kubeconfig
    if not (server.is_loopback or (subnet and server in subnet)):
        return kubeconfig
    entry["server"] = f"https://127.0.0.1:{balancer_port(status['cluster_id'])}"
    return _with_entry(format_yaml(config), cluster)


def _cluster_of_bridge(status: StatusDocument) -> Cluster | None:
    return cluster_of(status) if status["me"]["kind"] == "operator" else None


def _with_entry(kubeconfig: str, cluster: Cluster) -> str:
    from kairos_app.install.executable import running_program
    from kairos_app.kubeconfig.rewrite import format_yaml, of_the_engine, parse

    program, *arguments = running_program(os.path.abspath(sys.argv[0]), sys.executable)
    entry = {
        "apiVersion": API_VERSION,
        "command": program,  # absolute, because graphical programs have another PATH
        "args": [*arguments, "credential", f"--cluster={cluster.name}"],
        "env": [{"name": name, "value": value} for name, value in variables_to_save(_INHERITED).items()],
        "interactiveMode": "Never",
    }
    with of_the_engine():
        config = parse(kubeconfig)
    config["users"][0]["user"] = {"exec": entry}
    return format_yaml(config)


def credential_file(cluster: Cluster) -> Path:
    """Return the path of the private file with a cluster's credential."""
    return cache_directory() / f"{cluster.name}-{cluster.network()[0][:8]}.credential"


def load_credential(cluster: Cluster) -> dict[str, Any] | None:
    """Return the saved `status` of an ExecCredential and its time `renew_at`; None if there is no valid file."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        saved = json.loads(credential_file(cluster).read_bytes())
        return {"status": dict(saved["status"]), "renew_at": float(saved["renew_at"])}
    return None


def save_credential(cluster: Cluster, kubeconfig: str) -> dict[str, Any]:
    """Save the credential of a kubeconfig for this user only, and return it. Raises KairosError."""
    from kairos_app.kubeconfig.rewrite import NotAKubeconfig, of_the_engine, parse
    from kairos_core.host.files import write_whole

    with of_the_engine():
        try:
            saved = _credential_of(parse(kubeconfig)["users"][0]["user"])
        except LookupError, TypeError, ValueError:
            raise NotAKubeconfig("it has no valid client certificate") from None
    file = credential_file(cluster)
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_whole(file, json.dumps(saved).encode())
    except OSError as error:
        raise ConfigError(f"cannot write {file}: {error.strerror}. Check its directory's owner.") from None
    return saved


def _credential_of(user: dict[str, Any]) -> dict[str, Any]:
    from cryptography.x509 import load_pem_x509_certificate

    if "token" in user:  # its lifetime is unknown, so ask for the current one each time
        return {"status": {"token": user["token"]}, "renew_at": 0.0}
    pem, key = (b64decode(user[f"client-{part}-data"]).decode() for part in ("certificate", "key"))
    certificate = load_pem_x509_certificate(pem.encode())
    start = certificate.not_valid_before_utc.timestamp()
    end = certificate.not_valid_after_utc.timestamp()
    renew_at = min(max(end - (end - start) / 3, time.time() + RETRY_RENEWAL), end)
    return {"status": {"clientCertificateData": pem, "clientKeyData": key}, "renew_at": renew_at}
