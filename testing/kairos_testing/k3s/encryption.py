"""The key file of `--secrets-encryption`. The fake keeps and shares it as k3s does, but encrypts nothing with it.

Source: k3s-io/k3s, pkg/daemons/control/deps/deps.go (genEncryptionConfigAndState), pkg/cluster/storage.go (Save) and
pkg/server/handlers/secrets-encrypt.go (encryptionRotateKeys, encryptionEnable).
"""

from __future__ import annotations

import base64
import hashlib
import json
import secrets
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path

from kairos_testing.k3s.access import Access, JoinRefusal, Unreachable
from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.node import Places
from kairos_testing.k3s.pair import write_private
from kairos_testing.k3s.store import Store

CONFIG = "cred/encryption-config.json"
STATE = "cred/encryption-state.json"


def ensure_encryption_key(options: Options, directory: Path) -> None:
    """Generate a key if the server has the flag and no key file, whatever the other servers have. Raises Fatal."""
    if not options.is_set("secrets-encryption"):
        return
    provider = options.value("secrets-encryption-provider", "aescbc")
    if provider not in ("aescbc", "secretbox"):
        reason = f"failed to generate server dependencies: unsupported secrets-encryption-provider {provider}"
        raise Fatal(f"Error: preparing server: {reason}")
    config = directory / CONFIG
    is_new = not config.exists() or config.stat().st_size == 0
    if is_new:
        write_private(config, _new_config(provider))
    if is_new or not (directory / STATE).exists():
        write_private(directory / STATE, f"start-{hashlib.sha256(config.read_bytes()).hexdigest()}")


def read_encryption_files(directory: Path) -> dict[str, str]:
    """Return the files that a cluster's first start stores in the datastore, by their paths below `server`."""
    return {name: (directory / name).read_text() for name in (CONFIG, STATE) if (directory / name).exists()}


def request_change(options: Options, environment: Mapping[str, str], command: str) -> None:
    """`k3s secrets-encrypt rotate-keys` or `enable`: ask the running server. Raises Fatal, OSError."""
    token = options.value("token") or (Places.of(options, environment).data / "server/token").read_text().strip()
    try:
        access = Access.validated(options.value("server", "https://127.0.0.1:6443"), token, "server")
        access.ask(
            "PUT", "/v1-k3s/encrypt/config", {"enable": True} if command == "enable" else {"stage": "rotate_keys"}
        )
    except (JoinRefusal, Unreachable) as error:
        raise Fatal(f"Error: see server log for details: {error}") from None
    print("secrets-encryption enabled" if command == "enable" else "keys rotated, reencryption finished")


def rotate_keys(options: Options, directory: Path, store: Store) -> None:
    """Replace the key on this server and in the datastore. The others get it when they start. Raises ErrorAnswer."""
    if not options.is_set("secrets-encryption") or _is_interrupted(directory):
        raise ErrorAnswer.with_status(HTTPStatus.BAD_REQUEST, "secret-encrypt error ID 1")
    config = _new_config(options.value("secrets-encryption-provider", "aescbc"))
    write_private(directory / CONFIG, config)
    write_private(directory / STATE, f"reencrypt_finished-{hashlib.sha256(config.encode()).hexdigest()}")
    store.save_credentials(read_encryption_files(directory))


def enable_encryption(directory: Path, store: Store) -> None:
    """If a key is there but unused, use it, and store both files. The state file stays as it is."""
    config = json.loads((directory / CONFIG).read_text())
    providers = config["resources"][0]["providers"]
    if "identity" in providers[0]:
        providers.append(providers.pop(0))
        write_private(directory / CONFIG, json.dumps(config, separators=(",", ":")))
        store.save_credentials(read_encryption_files(directory))


def _is_interrupted(directory: Path) -> bool:
    """Return True if the state file has the hash of an earlier key file. Not even a restart changes that."""
    return not (directory / STATE).read_text().endswith(hashlib.sha256((directory / CONFIG).read_bytes()).hexdigest())


def _new_config(provider: str) -> str:
    key = {"name": f"{provider}key", "secret": base64.b64encode(secrets.token_bytes(32)).decode()}
    resources = [{"resources": ["secrets"], "providers": [{provider: {"keys": [key]}}, {"identity": {}}]}]
    config = {"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1", "resources": resources}
    return json.dumps(config, separators=(",", ":"))
