"""The table of built-in commands: the module and the one-line help of each.

The help is repeated here so that `kairos --help` and shell completion need not import the commands; a test compares it
with each command's docstring. Commands are listed in the order in which users need them.
"""

from __future__ import annotations

from typing import NamedTuple


class Builtin(NamedTuple):
    """A built-in command: its import path (`module:attribute`) and its one-line help."""

    target: str
    help: str


COMMANDS: dict[str, Builtin] = {
    "generate-token": Builtin("kairos_core.cli.token:generate_token", "Generate a network token and print it."),
    "create-config": Builtin("kairos_core.cli.token:create_config", "Print a cloud-config with a new token."),
    "validate": Builtin(
        "kairos_core.cli.validate:validate", "Check cloud-config files (default: the files of this machine)."
    ),
    "config": Builtin("kairos_core.cli.config:config", "Show the effective settings, with the file and line of each."),
    "schema": Builtin(
        "kairos_core.cli.validate:schema",
        "Print the JSON schema of the configuration, with the sections of the installed plugins.",
    ),
    "plan": Builtin(
        "kairos_core.cli.plan:plan", "Show how Kubernetes would be started on this machine, without starting it."
    ),
    "start": Builtin(
        "kairos_core.cli.start:start", "Run this machine's node: find peers, take a role, start Kubernetes."
    ),
    "install": Builtin("kairos_core.cli.install:install", "Install the agent as a service that starts at boot."),
    "uninstall": Builtin("kairos_core.cli.uninstall:uninstall", "Remove the agent's service from this machine."),
    "bridge": Builtin(
        "kairos_core.cli.bridge:bridge", "Join the network as an administrator, to reach the nodes and the kubeconfig."
    ),
    "status": Builtin("kairos_core.cli.status:status", "Show the status of this node and its network."),
    "doctor": Builtin("kairos_core.cli.doctor:doctor", "Check this node and its network, and suggest fixes."),
    "get-kubeconfig": Builtin("kairos_core.cli.kubeconfig:get_kubeconfig", "Print the kubeconfig of the cluster."),
    "role": Builtin("kairos_core.cli.role:role", "List and set the roles of nodes."),
    "cluster": Builtin("kairos_core.cli.cluster:cluster", "Change the masters, or replace a lost cluster."),
    "operator": Builtin("kairos_core.cli.operator:operator", "Create, show or recover the operator key."),
    "revoke": Builtin("kairos_core.cli.revoke:revoke", "Permanently ban a stolen or lost machine."),
    "leave": Builtin("kairos_core.cli.leave:leave", "Remove this machine from the cluster and the network."),
    "rotate": Builtin("kairos_core.cli.rotate:rotate_command", "Rotate the network secret without downtime."),
    "admit": Builtin("kairos_core.cli.admit:admit", "Approve pending machines, or list them if no NODE is given."),
    "join": Builtin("kairos_core.cli.leave:join", "Allow this machine to rejoin the network after `kairos leave`."),
    "uuid": Builtin("kairos_core.cli.status:uuid", "Print the peer id of this machine."),
    "engine": Builtin("kairos_core.cli.engine:engine", "Manage the Kubernetes service on this machine."),
    "ledger": Builtin("kairos_core.cli.ledger:ledger", "Read, write and watch the ledger."),
    "plugins": Builtin("kairos_core.cli.plugins:plugins", "List, install, remove or create plugins."),
    "self": Builtin("kairos_core.cli.self_commands:self_group", "Test this installation, or switch versions."),
    "demo": Builtin("kairos_core.cli.demo:demo", "Run a demo cluster in namespaces on this machine."),
    "version": Builtin(
        "kairos_core.cli.version:version", "Print the versions of Kairos, its plugins and the platform."
    ),
}

ALIASES = {"g": "generate-token", "c": "create-config"}
"""Short command names that upstream Kairos accepts."""
