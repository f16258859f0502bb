"""The table of built-in commands: the module and the one-line help of each.

The help is repeated here so that `kairos --help` and shell completion need not import the commands; a test compares it
with each command's docstring. Commands are listed in the order in which users need them.
"""

from __future__ import annotations

from typing import NamedTuple

SECTIONS = {
    "setup": "Set up a cluster",
    "everyday": "Use a cluster",
    "machines": "Manage machines",
    "maintenance": "Upgrade, change and back up",
    "network": "Network",
    "security": "Security",
    "inspect": "Inspect this machine",
    "other": "Other commands",
}
"""The headings of `kairos help --all`, by the key with which a command selects its section."""

HIDDEN = "hidden"
"""The section of commands that mostly programs run. The help and shell completion omit it, but the manuals do not."""


class Builtin(NamedTuple):
    """A built-in command: its import path (`module:attribute`), its one-line help, and its section.

    `kairos --help` lists the section "everyday", and the commands of other sections that have `is_everyday`.
    """

    target: str
    help: str
    section: str = "other"
    is_everyday: bool = False


COMMANDS: dict[str, Builtin] = {
    "status": Builtin("kairos_app.cli.diagnosis.status:status", "Show the machines and their health.", "everyday"),
    "ping": Builtin(
        "kairos_app.cli.diagnosis.ping:ping", "Show the round-trip time and the path to a machine.", "everyday"
    ),
    "get-kubeconfig": Builtin(
        "kairos_app.cli.kubeconfig:get_kubeconfig", "Print the kubeconfig of the cluster.", "everyday"
    ),
    "doctor": Builtin(
        "kairos_app.cli.diagnosis.doctor:doctor", "Check the cluster and this machine, and suggest fixes.", "everyday"
    ),
    "bridge": Builtin("kairos_app.cli.bridge:bridge", "Join the network from an administrator's computer.", "everyday"),
    "demo": Builtin("kairos_app.cli.demo:demo", "Run a demo cluster in namespaces on this machine.", "setup"),
    "create-config": Builtin(
        "kairos_app.cli.token:create_config", "Print a new cloud-config (upstream's form of init).", "setup"
    ),
    "generate-token": Builtin(
        "kairos_app.cli.token:generate_token", "Print only a new token (upstream's form of init).", "setup"
    ),
    "validate": Builtin(
        "kairos_app.cli.configuration.validate:validate",
        "Check cloud-config files (default: this machine's files).",
        "setup",
    ),
    "install": Builtin(
        "kairos_app.cli.agent.install:install", "Install the agent as a service that starts at boot.", "setup"
    ),
    "start": Builtin(
        "kairos_app.cli.agent.start:start", "Run the agent: find peers, take a role, start Kubernetes.", "setup"
    ),
    "admit": Builtin(
        "kairos_app.cli.machines.admit:admit", "List or approve the machines that wait to join.", "machines"
    ),
    "node": Builtin(
        "kairos_app.cli.machines.node:node", "Remove a machine, or replace a dead one.", "machines", is_everyday=True
    ),
    "role": Builtin("kairos_app.cli.machines.role:role", "List and set the roles of nodes.", "machines"),
    "cluster": Builtin(
        "kairos_app.cli.machines.cluster:cluster", "List, test or replace clusters, or change masters.", "machines"
    ),
    "leave": Builtin(
        "kairos_app.cli.machines.leave:leave", "Remove this machine from the cluster and the network.", "machines"
    ),
    "join": Builtin(
        "kairos_app.cli.machines.leave:join", "Let this machine rejoin the network after `kairos leave`.", "machines"
    ),
    "uninstall": Builtin(
        "kairos_app.cli.agent.uninstall:uninstall", "Remove the agent's service from this machine.", "machines"
    ),
    "operator": Builtin(
        "kairos_app.cli.security.operator:operator", "Create, show or recover the operator key.", "security"
    ),
    "revoke": Builtin("kairos_app.cli.security.revoke:revoke", "Permanently ban a stolen or lost machine.", "security"),
    "rotate": Builtin(
        "kairos_app.cli.security.rotate:rotate_command", "Rotate the network secret without downtime.", "security"
    ),
    "config": Builtin(
        "kairos_app.cli.configuration.config:config", "Show the effective settings, and the source of each.", "inspect"
    ),
    "plan": Builtin(
        "kairos_app.cli.configuration.plan:plan", "Show how Kubernetes would be started on this machine.", "inspect"
    ),
    "engine": Builtin(
        "kairos_app.cli.agent.engine:engine", "Manage the Kubernetes service on this machine.", "inspect"
    ),
    "ledger": Builtin("kairos_app.cli.diagnosis.ledger:ledger", "Read, write and watch the ledger.", "inspect"),
    "uuid": Builtin("kairos_app.cli.diagnosis.status:uuid", "Print the peer id of this machine.", "inspect"),
    "self": Builtin(
        "kairos_app.cli.agent.self_commands:self_group", "Test this installation, or switch versions.", HIDDEN
    ),
    "help": Builtin("kairos_app.cli.about.help:help_command", "Show the help of a command.", "other"),
    "completion": Builtin(
        "kairos_app.cli.about.help:completion", "Print the completion script for bash, zsh or fish.", "other"
    ),
    "credential": Builtin(
        "kairos_app.cli.kubectl.credential:credential", "Start the bridge and authenticate kubectl.", HIDDEN
    ),
    "plugins": Builtin("kairos_app.cli.plugins.commands:plugins", "List, install, remove or create plugins.", "other"),
    "schema": Builtin(
        "kairos_app.cli.configuration.validate:schema", "Print the JSON schema of the configuration.", "other"
    ),
    "version": Builtin(
        "kairos_app.cli.about.version:version", "Print the versions of Kairos, its plugins and the platform.", "other"
    ),
}

WITHOUT_SSH = {
    "init": "On your laptop: write that file; --installer adds Kairos.",
    "generate-token": "Print only a token, for a file that you write.",
    "install": "On each machine, with the file: start the agent.",
    "get-kubeconfig": "On your laptop, with --merge: set up kubectl.",
}
"""The steps from a token to kubectl, which `kairos --help` lists in this order."""

FOR_NODES = frozenset(("demo", "install", "start", "leave", "join", "uninstall", "plan", "engine", "self"))
"""The built-in commands that need Linux, because they run or examine a node on this machine."""

ALIASES = {"g": "generate-token", "c": "create-config"}
"""Short command names that upstream Kairos accepts."""

HINTS = {
    **dict.fromkeys(
        ("reset", "destroy"), "To erase Kairos and Kubernetes on a machine, run there: kairos uninstall --purge"
    ),
    **dict.fromkeys(("snapshot", "etcd"), "To take or list backups of the cluster, see: kairos backup --help"),
    **dict.fromkeys(("get", "describe", "health"), "To see the cluster and its machines, run: kairos status"),
    **dict.fromkeys(("remove", "rm", "delete"), "To remove a machine that is offline, run: kairos node remove NAME"),
    "token": "To create a token, run: kairos generate-token",
    "reboot": "To reboot machines in turns, run: kairos restart --reboot",
    "rollback": "To undo an upgrade or a change of settings, run: kairos rollout undo",
    "ssh": "To reach a port of a machine, such as that of SSH, see: kairos forward --help",
}
"""The answers to the command names of similar tools, such as kubeadm, k0sctl, talosctl and k3s."""
