"""The Kubernetes Secrets that store k0s join tokens, and the kubectl commands that manage them.

The internal fake k3s serves no Secrets, so each is kept as a ConfigMap of the same name.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from kairos_testing.k0s.places import K0sPlaces
from kairos_testing.k3s.kubeconfig import Administrator

_PATH = "/api/v1/namespaces/kube-system/configmaps"
_PREFIX = "bootstrap-token-"


def create_secret(places: K0sPlaces, token_id: str) -> None:
    """Create the Secret of a token through this machine's controller. Raises OSError."""
    Administrator.read(places.pki / "admin.conf").ask("POST", _PATH, {"metadata": {"name": _PREFIX + token_id}})


def delete_secret(places: K0sPlaces, token_id: str) -> None:
    """Delete the Secret of a token, if there is one. Raises OSError."""
    Administrator.read(places.pki / "admin.conf").ask("DELETE", f"{_PATH}/{_PREFIX}{token_id}")


def has_secret(state: Mapping[str, Any], token_id: str) -> bool:
    """Return True if the cluster state contains the Secret of a join token."""
    return bool(state["records"].get(f"configmaps/kube-system/{_PREFIX}{token_id}", {}).get("object"))


def kubectl_for_secrets(argv: Sequence[str], default: Path) -> int:
    """Run a fake kubectl command that labels or deletes Secrets in kube-system. Return the exit code.

    The supported commands are `label secret NAME… KEY=VALUE` and `delete secret --selector=…`.
    """
    flags = dict(word[2:].partition("=")[::2] for word in argv if word.startswith("--"))
    try:
        administrator = Administrator.read(Path(flags.get("kubeconfig", default)))
        match [word for word in argv if not word.startswith("--")], flags:
            case ["label", "secret", *names, label], {"namespace": "kube-system", "overwrite": ""}:
                patch = {"metadata": {"labels": dict([label.partition("=")[::2]])}}
                missing = [name for name in names if administrator.ask("PATCH", f"{_PATH}/{name}", patch)[0] == 404]
                errors = [f'Error from server (NotFound): secrets "{name}" not found' for name in missing]
            case ["delete", "secret"], {"namespace": "kube-system", "selector": selector}:
                _, text = administrator.ask("GET", f"{_PATH}?{urlencode({'labelSelector': selector})}")
                for found in json.loads(text)["items"]:
                    administrator.ask("DELETE", f"{_PATH}/{found['metadata']['name']}")
                errors = []
            case _:
                errors = ["error: this fake only labels Secrets in kube-system, and deletes them by label"]
    except OSError as error:
        errors = [f"Unable to connect to the server: {error}"]
    sys.stderr.writelines(f"{error}\n" for error in errors)
    return 1 if errors else 0
