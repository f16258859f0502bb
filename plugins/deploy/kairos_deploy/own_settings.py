"""Reads the few settings that the choice of masters depends on from a machine's configuration files. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import yaml

from kairos_core.config.database_url import databases_in
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim

_ETCD_DIRECTORIES = {"k3s": "/var/lib/rancher/k3s/server/db", "k0s": "/var/lib/k0s/etcd", "kubeadm": "/var/lib/etcd"}
_OTHER_DIRECTORY = "/var/lib"


@dataclass(frozen=True, slots=True)
class OwnSettings:
    """The files of one machine, in the order in which its agent merges them. They need not be valid."""

    documents: Sequence[Any]

    @classmethod
    def parse(cls, texts: Sequence[str]) -> OwnSettings:
        documents = []
        for text in texts:
            with suppress(yaml.YAMLError, ValueError, RecursionError):  # the machine validates them later
                documents.append(as_go_reads(load_verbatim(text)))
        return cls(documents)

    @property
    def site(self) -> str:
        return self._text("p2p.site").casefold()

    @property
    def role(self) -> str:
        return self._text("p2p.role")

    @property
    def chooses_masters(self) -> bool:
        """Whether the files make this machine a master, or turn the election off."""
        return self.role.startswith("master") or False in self._values("p2p.auto.enable")

    @property
    def counts_masters(self) -> bool:
        """Whether the files say how many masters there are."""
        return bool(self._values("p2p.auto.ha.master_nodes") or self._values("p2p.auto.ha.enable"))

    @property
    def has_external_database(self) -> bool:
        return bool(databases_in(lambda key: next(reversed(self._values(key)), None)))

    def may_be_master(self, engine: str) -> bool:
        """Return False if the files give this machine another role, or turn the engine's server off."""
        return self.role not in ("worker", "none") and False not in self._values(f"{engine}.enabled")

    def etcd_directory(self, engine: str) -> str:
        """Return the directory in which the engine would keep etcd's data."""
        lists = [each for each in self._values(f"{engine}.args") if isinstance(each, list)]
        arguments = " ".join(word for each in lists for word in each if isinstance(word, str))
        chosen: list[str] = re.findall(r"(?:^| )(?:--data-dir|-d)[= ](/[!-~]*)", arguments)
        return chosen[-1] if chosen else _ETCD_DIRECTORIES.get(engine, _OTHER_DIRECTORY)

    def _text(self, key: str) -> str:
        texts = [str(value) for value in self._values(key) if isinstance(value, str | int)]
        return texts[-1] if texts else ""

    def _values(self, key: str) -> list[Any]:
        values = list(self.documents)
        for part in key.split("."):
            values = [each[part] for each in values if isinstance(each, dict) and each.get(part) is not None]
        return values
