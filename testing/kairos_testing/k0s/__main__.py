"""The commands of the fake `k0s`: controller, worker, config, token, kubeconfig, etcd, reset and version."""

from __future__ import annotations

import errno
import shutil
import signal
import sys
import threading
from collections.abc import Callable, Mapping

from kairos_testing.k0s import VERSION
from kairos_testing.k0s.flags import K0sOptions, K0sUsageError, parse
from kairos_testing.k0s.places import K0sPlaces, Refused, read_config
from kairos_testing.k3s.guest import end_with_owner

_USAGE = """k0s - a fake of the zero friction Kubernetes; it runs no containers

Usage:
  k0s controller|worker [join-token] [flags]
  k0s config validate --config=FILE
  k0s token create | token invalidate ID | kubeconfig admin | etcd member-list | etcd leave | reset | version
  k0s kubectl get nodes | drain NAME | delete node NAME | label secret NAME… KEY=VALUE | delete secret --selector=…
"""

OBJECTS = ("controlnode.autopilot.k0sproject.io",)
"""The kinds of k0s custom resources. The fake has no such objects."""


def main(argv: list[str]) -> int:
    command = (argv[:1] or ["help"])[0]
    rest = argv[1:]
    if command == "version":
        print(VERSION)
        return 0
    if command == "kubectl":
        from kairos_testing.k0s.bootstrap_secrets import kubectl_for_secrets
        from kairos_testing.k3s.kubectl import kubectl

        admin = K0sPlaces.of(K0sOptions()).pki / "admin.conf"
        return kubectl_for_secrets(rest, admin) if "secret" in rest else kubectl(rest, admin, others=OBJECTS)
    run = _COMMANDS.get(command)
    if run is None:
        print(_USAGE)
        return 0 if command in ("help", "--help", "-h") else 1
    try:
        return run(parse(command, rest))
    except (K0sUsageError, Refused) as error:
        print(f"Error: {error}", file=sys.stderr)
    except OSError as error:
        print(f"Error: {error.filename}: {error.strerror}", file=sys.stderr)
    return 1


def _controller(options: K0sOptions) -> int:
    from kairos_testing.k0s.controller import run_controller

    return _serve(lambda stop: run_controller(options, stop))


def _worker(options: K0sOptions) -> int:
    from kairos_testing.k0s.worker import run_worker

    return _serve(lambda stop: run_worker(options, stop))


def _serve(run: Callable[[threading.Event], None]) -> int:
    end_with_owner()
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    run(stop)
    return 0


def _config(options: K0sOptions) -> int:
    if options.words != ["validate"]:
        raise K0sUsageError(f'unknown command "{" ".join(options.words)}" for "k0s config"')
    read_config(K0sPlaces.of(options), options)
    return 0


def _token(options: K0sOptions) -> int:
    from kairos_testing.k0s.tokens import create_token, invalidate_tokens

    if options.words[:1] == ["invalidate"]:
        return invalidate_tokens(options)
    if options.words != ["create"]:
        raise K0sUsageError(f'unknown command "{" ".join(options.words)}" for "k0s token"')
    return create_token(options)


def _kubeconfig(options: K0sOptions) -> int:
    from kairos_testing.k0s.tokens import api_url

    if options.words != ["admin"]:
        raise K0sUsageError(f'unknown command "{" ".join(options.words)}" for "k0s kubeconfig"')
    places = K0sPlaces.of(options)
    file = places.pki / "admin.conf"
    if not file.exists():
        raise Refused("failed to read admin config, is the control plane initialized on this node?")
    spec = read_config(places, options)
    local = f"https://localhost:{spec.get('api', {}).get('port', 6443)}"
    sys.stdout.write(file.read_text().replace(local, api_url(spec)))
    return 0


def _reset(options: K0sOptions) -> int:
    places = K0sPlaces.of(options)
    for directory in (places.data, places.run):
        try:
            shutil.rmtree(directory)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EBUSY):  # like k0s, only empty a mount point
                raise
    return 0


def _etcd(options: K0sOptions) -> int:
    from kairos_testing.k0s.members import etcd

    return etcd(options)


_COMMANDS: Mapping[str, Callable[[K0sOptions], int]] = {
    "controller": _controller,
    "worker": _worker,
    "config": _config,
    "token": _token,
    "kubeconfig": _kubeconfig,
    "etcd": _etcd,
    "reset": _reset,
}


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
