"""Finds the files that a cloud-config gives to cloud-init or to the Kairos OS, and that nothing has written.

Source of the block `stages`: mudler/yip, pkg/schema/schema.go.
"""

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kairos_core.config import Config
from kairos_core.interfaces.service_settings import ServiceSettings
from kairos_core.registry.configuration import Documents
from kairos_core.yaml.loader import read_document
from kairos_core.yaml.tree import YamlNode, printable
from kairos_sdk.host.kairos_os import is_kairos_os

_OF_KUBERNETES = ("/etc/rancher/", "/var/lib/rancher/", "/etc/k0s/", "/var/lib/k0s/", "/etc/kubernetes/")

_BETTER_PLACES = {"/etc/rancher/k3s/registries.yaml": "k3s.registries", "/etc/rancher/k3s/config.yaml": "k3s.args"}
"""The beginnings of the paths that `p2p.files` refuses, with the settings that replace them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnwrittenFile:
    """The message about a missing file. If it `is_for_kubernetes`, the cluster would differ from its description."""

    message: str
    is_for_kubernetes: bool


def unwritten_files(documents: Documents, config: Config, root: Path) -> Iterator[UnwrittenFile]:
    """Yield the files of `write_files` and `stages` that the system in `root` lacks. Raises ConfigError."""
    if is_kairos_os(root):
        return
    written = {each.path for each in config.p2p.files} if config.p2p else set()
    services = (each for each in config.settings.values() if isinstance(each, ServiceSettings))
    arguments = " ".join(argument for each in services for argument in each.args)
    for name, text in documents:
        for block, node in _paths_in(read_document(name, text).root):
            path = os.path.normpath(f"/{str(node.value).lstrip('/')}")
            if path in written or not _is_missing(root / path.lstrip("/")):
                continue
            setting = next((each for start, each in _BETTER_PLACES.items() if path.startswith(start)), "p2p.files")
            message = (
                f"{node.mark}: {printable(path)} does not exist, because Kairos does not read the block {block}. "
                f"Move its content to {setting}, or create the file yourself."
            )
            yield UnwrittenFile(message=message, is_for_kubernetes=path.startswith(_OF_KUBERNETES) or path in arguments)


def _is_missing(path: Path) -> bool:
    try:
        path.lstat()
    except FileNotFoundError, NotADirectoryError:
        return True
    except OSError, ValueError:  # only root may look there, or it is no valid path
        return False
    return False


def _paths_in(root: YamlNode) -> Iterator[tuple[str, YamlNode]]:
    """Yield the block and the value of each `path`."""
    entries = [("write_files", each) for each in _items(root.at(("write_files",)))]
    stages = root.at(("stages",))
    for stage in stages.children.values() if stages else ():
        for step in _items(stage):
            entries += [("stages", each) for key in ("files", "downloads") for each in _items(step.at((key,)))]
    for block, entry in entries:
        path = entry.at(("path",))
        if path is not None and isinstance(path.value, str):
            yield block, path


def _items(node: YamlNode | None) -> Sequence[YamlNode]:
    return node.value if node is not None and isinstance(node.value, list) else ()
