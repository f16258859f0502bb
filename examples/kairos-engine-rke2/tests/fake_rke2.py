"""The test kit's fake k3s, with RKE2's differences: paths, variables, missing flags, etcd, and the join port."""

import os
import sys
from pathlib import Path

DATA = "/var/lib/rancher/rke2"
MISSING = ("--cluster-init", "--flannel-", "--https-listen-port", "--supervisor-port")


def install_fake_rke2(directory: Path, version: str = "v1.34.1+rke2r1", name: str = "rke2") -> Path:
    program = directory / name
    program.write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && exec echo "rke2 version {version} (fake)"\n'
        f'export KAIROS_FAKE_VERSION={version}\nexec {sys.executable} {__file__} "$@"\n'
    )
    program.chmod(0o755)
    return program


def main(command: str, *flags: str) -> None:
    fake = [sys.executable, "-m", "kairos_testing.k3s"]
    servers = [flag for flag in flags if flag.startswith("--server=")]
    if command == "kubectl" or any(flag.startswith(MISSING) for flag in flags):
        sys.exit("rke2: unknown command or flag")
    if not all(server.endswith(":9345") for server in servers):
        sys.exit("rke2: nodes join at port 9345")
    arguments = [*(flag.replace(":9345", ":6443") for flag in flags), f"--data-dir={DATA}"]
    if command == "server":
        arguments += ["--write-kubeconfig=/etc/rancher/rke2/rke2.yaml", *([] if servers else ["--cluster-init"])]
        kubectl = Path(DATA, "bin/kubectl")
        kubectl.parent.mkdir(parents=True, exist_ok=True)
        kubectl.write_text(f'#!/bin/sh\nexec {" ".join(fake)} kubectl "$@"\n')
        kubectl.chmod(0o755)
    variables = {name.replace("RKE2_", "K3S_"): value for name, value in os.environ.items()}
    os.execve(sys.executable, [*fake, command, *arguments], variables)


if __name__ == "__main__":
    main(*sys.argv[1:])
