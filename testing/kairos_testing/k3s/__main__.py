"""The command line of the fake `k3s`."""

from __future__ import annotations

import os
import signal
import sys
import threading
from pathlib import Path

from kairos_testing.k3s import GO_VERSION, running_version, version_with_commit
from kairos_testing.k3s.configuration import configured_arguments
from kairos_testing.k3s.flags import Options, UsageError
from kairos_testing.k3s.guest import end_with_owner
from kairos_testing.k3s.log import Fatal, Shutdown, log, log_to_file
from kairos_testing.k3s.programs import unpack_programs

_USAGE = """NAME:
   k3s - a fake Kubernetes, small and simple; it runs no containers

USAGE:
   k3s server|agent [OPTIONS]
   k3s token rotate [--token TOKEN] [--new-token TOKEN]
   k3s secrets-encrypt rotate-keys|enable [--data-dir DIRECTORY] [--server URL]
   k3s etcd-snapshot save [--data-dir DIRECTORY] [--etcd-snapshot-dir DIRECTORY] [--name NAME] [--etcd-server URL]
   k3s kubectl get nodes [-o json|wide|name] | drain NAME | delete node NAME | get --raw PATH
   k3s kubectl create -f FILE | get KIND [NAME] | label KIND NAME KEY=VALUE | delete KIND NAME
   k3s --version

VERSION:
   {version}
"""
_HELP = frozenset(("--help", "-h"))
_SUBCOMMANDS: dict[tuple[str, ...], str] = {
    ("secrets-encrypt", "rotate-keys"): "encrypt",
    ("secrets-encrypt", "enable"): "encrypt",
    ("token", "rotate"): "rotate",
    ("etcd-snapshot", "save"): "snapshot",
}


def main() -> int:
    command = (sys.argv[1:2] or ["help"])[0]
    argv = sys.argv[2:]
    if command in ("server", "agent") and _HELP.isdisjoint(argv):
        _record_start()
    if command in ("--version", "-v"):
        name = os.environ.get("KAIROS_STAND_IN_NAME", "k3s")  # like k3s, print the executable's name
        print(f"{name} version {version_with_commit()}")
        print(GO_VERSION)
        return 0
    if command == "kubectl":
        from kairos_testing.k3s.kubectl import kubectl

        kubeconfig = Path(os.environ.get("KAIROS_STAND_IN_ROOT") or "/", "etc/rancher/k3s/k3s.yaml")
        return kubectl(argv, kubeconfig) if _unpack(argv) else 1
    return _run_command(command, argv)


def _unpack(argv: list[str]) -> bool:
    try:
        unpack_programs(argv, os.environ)
    except OSError as error:
        log("fatal", f"Error: extracting data: {error.filename}: {error.strerror}")
        return False
    return True


def _run_command(command: str, argv: list[str]) -> int:
    usage = _USAGE.format(version=version_with_commit())
    if subcommand := _SUBCOMMANDS.get((command, *argv[:1])):
        command = subcommand
        argv = argv[1:]
    elif command not in ("server", "agent"):
        print(usage)
        return 0 if command in ("help", *_HELP) else 1
    try:
        # k3s checks its command line before it prints its help, or unpacks anything.
        Options(command, [word for word in argv if word not in _HELP], os.environ)
        if _HELP.intersection(argv):
            print(usage)
            return 0
        if not _unpack(argv):
            return 1
        given = configured_arguments(command, argv, os.environ) if command not in ("rotate", "encrypt") else []
        options = Options(command, [*given, *argv], os.environ)
    except UsageError as error:
        print(f"Incorrect Usage: {error}\n\n{usage}")
        log("fatal", f"Error: {error}")
        return 1
    except OSError as error:
        log("fatal", f"open {error.filename}: {error.strerror}")
        return 1
    return _run(command, options)


def _record_start() -> None:
    """Append the pid, the version and the arguments to the file that KAIROS_FAKE_STARTS names, if it is set."""
    if file := os.environ.get("KAIROS_FAKE_STARTS"):
        with open(file, "a") as starts:
            print(os.getpid(), running_version(), *sys.argv[1:], file=starts)


def _run(command: str, options: Options) -> int:
    end_with_owner()
    if file := options.value("log"):
        log_to_file(file, also_to_stderr=options.is_set("alsologtostderr"))
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    try:
        if command == "server":
            from kairos_testing.k3s.server import Server

            Server(options, os.environ).run(stop)
        elif command == "rotate":
            from kairos_testing.k3s.rotation import rotate

            rotate(options, os.environ)
        elif command == "encrypt":
            from kairos_testing.k3s.encryption import request_change

            request_change(options, os.environ, sys.argv[2])
        elif command == "snapshot":
            from kairos_testing.k3s.snapshots import request_snapshot

            request_snapshot(options, os.environ)
        else:
            from kairos_testing.k3s.agent import run_agent

            run_agent(options, os.environ, stop)
    except Shutdown as error:
        log("error", f'Shutdown request received: "{error}"')
        return 0
    except Fatal as error:
        log("fatal", str(error))
        return 1
    except OSError as error:
        log("fatal", f"Error: {error.filename}: {error.strerror}" if error.filename else f"Error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
