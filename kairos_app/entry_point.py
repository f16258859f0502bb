"""Starts the `kairos` program."""

import os
import sys

lazy from kairos_app.cli import run_as_program
lazy from kairos_app.credential_shortcut import find_credential


def main() -> None:
    """Run a command. The one that a kubeconfig calls is answered from its shortcut, if possible."""
    match sys.argv[1:]:
        case ["credential", option] if option.startswith("--cluster=") and "KAIROS_CLUSTER_CONFIG" not in os.environ:
            if credential := find_credential(option.removeprefix("--cluster=")):
                sys.stdout.write(f"{credential}\n")
                return
    run_as_program()
