"""`kairos create-config --renew` puts the current secret into a file, for machines that join after a rotation."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from kairos_core.agent.assembly import network_block
from kairos_core.api.client import ApiClient
from kairos_core.cli.signing import Signer
from kairos_core.config import parse_config
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import WITH_ERAS, Terms, format_token, parse_token
from kairos_core.errors import ConfigError
from kairos_core.host.files import read_documents
from kairos_core.registry.registry import load_plugins


def renewed_config(file: Path, client: ApiClient) -> str:
    """Return the text of a file with a token that has the current secret. Raises KairosError."""
    documents = read_documents([file])
    old = network_block(parse_config(documents, load_plugins().sections())).network_token.get_secret_value()
    text = "".join(text for _, text in documents)
    if old not in text:
        raise ConfigError(f"the token in {file} is broken over lines, so it cannot be replaced. Write it on one line")
    return text.replace(old, _renewed_token(old, file, Signer.require(client, "put the current secret into a file")))


def _renewed_token(old: str, file: Path, signer: Signer) -> str:
    token = parse_token(old)
    terms = token.kairos or Terms()
    if Keyring(token).network != signer.network:
        raise ConfigError(f"{file} is of another network than this agent. Name a file of this network's machines")
    if terms.approve:
        raise ConfigError(f"{file} asks for approval, so it holds no secret and stays valid. Use: kairos admit NODE")
    current = signer.current_eras().secrets()
    if not current:
        raise ConfigError(f"this agent knows of no rotation, so {file} is still valid. Give it to new machines")
    terms = replace(terms, version=WITH_ERAS, operator=signer.book.operator, secrets=current)
    return format_token(replace(token, kairos=terms))
