"""Changes a cloud-config: its token after a rotation of the secret or for a rebuild, and its operator key."""

from __future__ import annotations

import re
import secrets
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import yaml

from kairos_app.api.client import ApiClient
from kairos_app.cli.operator_key import successor_of
from kairos_app.cli.signing import Signer
from kairos_core import PeerId
from kairos_core.agent.assembly import network_block, operator_of
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import VERSION_WITH_SECRETS, Terms, compact, format_token, new_token, parse_token
from kairos_core.errors import ConfigError
from kairos_core.host.files import read_documents
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import load_plugins
from kairos_core.yaml.verbatim import load_verbatim


def config_for_rebuild(text: str, rebuilds: str, *, is_external: bool = False) -> str:
    """Return a cloud-config for a new network, with the same settings, comments and operator key. Raises KairosError.

    `rebuilds` names the old cluster; see `ConfigSummary.rebuilds`. With `is_external`, its objects are known to be in
    an external database. If the operator key has been replaced since, the result names the new one.
    """
    p2p = network_block(parse_with_plugins([("the cluster's file", text)], load_plugins(), allow_missing=True))
    written = compact(p2p.network_token.get_secret_value())
    old = parse_token(written)
    terms = old.kairos or Terms()
    version = VERSION_WITH_SECRETS if terms.approve else 1
    operator = operator_of(p2p)
    if operator and (successor := successor_of(operator)):
        operator = successor.peer_id
        text = config_with_operator(text, operator, "the cluster's file") if p2p.operator else text
    terms = replace(terms, version=version, operator=operator, secrets=(), rebuilds=rebuilds)
    terms = replace(terms, awaits_restore=is_external or bool(p2p.auto.ha.external_db))
    new = format_token(replace(new_token(secrets.choice, old.otp.crypto.interval), kairos=terms))
    if written in text:
        return text.replace(written, new)
    for scalar in yaml.scan(text):  # the token spans several lines
        if isinstance(scalar, yaml.ScalarToken) and compact(scalar.value) == written:
            assert scalar.start_mark is not None
            assert scalar.end_mark is not None
            return text.replace(text[scalar.start_mark.index : scalar.end_mark.index].rstrip(), new)
    raise ConfigError("cannot find the token in the cluster's file. Add --same-network, and replace the token by hand")


def config_with_operator(text: str, operator: PeerId, name: str) -> str:
    """Return a cloud-config that sets `p2p.operator`, with the same comments. Raises ConfigError, which has `name`.

    The file must set `p2p.network_token` or `p2p.operator`.
    """
    edits = (
        re.sub(r"""(?m)^([^#\n]*\boperator["']? *: *["']?)12D3\w+""", rf"\g<1>{operator}", text),
        re.sub(r"""(?m)^( +)["']?network_token\b.*?(\r?)$""", rf"\g<1>operator: {operator}\g<2>\n\g<0>", text),
        re.sub(r"""["']?\bnetwork_token\b""", rf'"operator": "{operator}", \g<0>', text),
    )
    for edited in edits:
        with suppress(yaml.YAMLError, ConfigError, LookupError, TypeError):
            expected = load_verbatim(text)
            expected["p2p"]["operator"] = str(operator)
            if load_verbatim(edited) == expected:
                return edited
    raise ConfigError(f"cannot edit {name}. Set p2p.operator to {operator} in that file, and repeat the command")


def renewed_config(file: Path, client: ApiClient) -> str:
    """Return the text of a cloud-config file, with the current secret added to its token. Raises KairosError."""
    documents = read_documents([file])
    config = parse_with_plugins(documents, load_plugins(), allow_missing=True)
    old = network_block(config).network_token.get_secret_value()
    text = "".join(text for _, text in documents)
    if old not in text:
        raise ConfigError(f"the token in {file} spans several lines, so it cannot be replaced. Write it on one line")
    signer = Signer.require_operator_key(client, "put the current secret into a file")
    return text.replace(old, _renewed_token(old, file, signer))


def _renewed_token(old: str, file: Path, signer: Signer) -> str:
    token = parse_token(old)
    terms = token.kairos or Terms()
    if Keyring(token).network != signer.network:
        raise ConfigError(
            f"{file} is for a different network than this agent's. Use a cloud-config of the agent's network"
        )
    if terms.approve:
        raise ConfigError(
            f"{file} does not need renewal: it contains no network secret, because new machines need approval. To "
            "approve one, run: kairos admit NODE"
        )
    current = signer.current_eras().secrets()
    if not current:
        raise ConfigError(f"the network secret has never been rotated, so {file} is still valid for new machines")
    terms = replace(terms, version=VERSION_WITH_SECRETS, operator=signer.book.operator, secrets=current)
    return format_token(replace(token, kairos=terms))
