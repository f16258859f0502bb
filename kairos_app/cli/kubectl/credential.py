"""`kairos credential`: kubectl runs it through the `exec` entry of a kubeconfig, and it starts the bridge.

While a bridge runs, `kairos_app.credential_shortcut` answers most calls instead.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import CONFIG_VARIABLE, Cluster, ClusterNotice, config_directories, selected_cluster
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.cli.kubectl.exec_entry import credential_file, load_credential, save_credential
from kairos_app.cli.options import cluster_option
from kairos_app.credential_shortcut import exec_credential, make_shortcut, shortcut_file
from kairos_core import version
from kairos_core.errors import ConfigError, ControlError, KairosError
from kairos_core.host.files import write_whole

SEARCH_TIMEOUT = 30.0
"""Seconds that kubectl waits for the bridge to find a node."""

LISTED_TIMEOUT = 180.0
"""The same if the DHT lists nodes. Those on metered links read the bridge's address within 150 s."""

PORT_TIMEOUT = 45.0
"""Seconds for which the bridge may have been without a master, not counting its wait for listed nodes."""

POLL = 0.05
"""Seconds between two checks of the bridge's port."""


@click.command("credential")
@cluster_option
def credential() -> None:
    """Start the bridge and authenticate kubectl.

    kubectl runs this command through a kubeconfig from `kairos get-kubeconfig --merge`. It prints a private key.
    """
    cluster = selected_cluster()
    if cluster is None:
        raise ConfigError("this machine has no cluster's file. Copy it to ~/.config/kairos/kairos.yaml.")
    bridge = ClusterBridge(cluster)
    endpoint = bridge.ensure_running()
    if not bridge.wait_for_nodes(SEARCH_TIMEOUT, LISTED_TIMEOUT):
        raise ControlError(
            f"no node of the cluster {cluster.name} answers. The bridge keeps searching. Check this machine's network, "
            f"or run: kairos doctor --cluster {cluster.name}{_dht_advice()}"
        )
    with ClusterNotice(wants_json=lambda: True).as_current():  # kubectl's user sees the bridge's warning too
        _wait_for_port(cluster, endpoint)
    saved = load_credential(cluster)
    if saved is None:
        saved = _fetch(cluster, endpoint)
    elif time.time() > saved["renew_at"]:
        with suppress(KairosError):  # the old certificate may still be valid
            saved = _fetch(cluster, endpoint)
    _save_shortcut(cluster, bridge, endpoint)
    click.echo(exec_credential(saved["status"]))


def _save_shortcut(cluster: Cluster, bridge: ClusterBridge, endpoint: str) -> None:
    """Let the next calls skip this command. An outdated bridge needs it, to be replaced once it is unused."""
    if os.environ.get(CONFIG_VARIABLE) or (bridge.is_on_demand and bridge.is_outdated()):
        return
    directories = config_directories()
    pointers = (each / f"{cluster.name}.path" for each in directories)
    paths = (cluster.file, *directories, *pointers, *bridge.state_files, Path(version.__file__))
    files = [str(each.absolute()) for each in paths]
    shortcut = make_shortcut(endpoint.removeprefix("unix://"), str(credential_file(cluster)), files)
    with suppress(OSError):  # kubectl is then only slower
        write_whole(Path(shortcut_file(cluster.name)), shortcut)


def _dht_advice() -> str:
    """Explain a switch in the kubeconfig. A saved one may have it although the user has not set it."""
    if os.environ.get("KAIROS_PUBLIC_DHT") != "off":
        return ""
    return (
        "\nKAIROS_PUBLIC_DHT is off, so the bridge does not search the internet. If you did not intend that, delete "
        "this variable and KAIROS_PORTMAP from `env` in your kubeconfig. That takes effect when the bridge has "
        "stopped, after ten minutes without use."
    )


def _wait_for_port(cluster: Cluster, endpoint: str) -> None:
    """Return when the bridge forwards kubectl's port to a master. Raises ControlError.

    The bridge measures the time, because kubectl runs this command several times before it gives up.
    """
    client = ApiClient(endpoint)
    while (port := client.get("kubectl-port"))["problem"]:
        if port["is_port_taken"]:
            raise ControlError(port["problem"])
        if port["seconds"] > PORT_TIMEOUT:
            raise ControlError(
                f"kubectl cannot connect to the cluster {cluster.name}: {port['problem'].rstrip('.')}. The bridge "
                f"keeps trying. See: kairos doctor --cluster {cluster.name}"
            )
        time.sleep(POLL)


def _fetch(cluster: Cluster, endpoint: str) -> dict[str, Any]:
    from kairos_app.cli.kubeconfig import fetch_kubeconfig

    return save_credential(cluster, fetch_kubeconfig(ApiClient(endpoint)))
