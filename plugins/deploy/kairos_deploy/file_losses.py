"""Names the objects and the backups that are deleted when a machine's configuration file is replaced. No I/O."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from kairos_app.cli.output import printable
from kairos_core.config.manifests import addon_of, is_manifest, objects_in
from kairos_deploy.file_settings import settings_of
from kairos_sdk.retention import SECTION, RetentionSettings


def describe_losses(old: str, new: str) -> Iterator[str]:
    """Yield a line for each manifest that loses objects, and for each number of `p2p.retention` that goes down."""
    before = _settings(old)
    after = _settings(new)
    earlier = {addon_of(path) or path: text for path, text in _manifests(before).items()}
    for path, text in _manifests(after).items():
        if lost := sorted(objects_in(earlier.get(addon_of(path) or path, "")).keys() - objects_in(text).keys()):
            count = f"{len(lost)} object{'s' * (len(lost) > 1)}"
            yield printable(f"Kubernetes deletes {count} that the new {path} lacks: {', '.join(lost)}")
    for key, default in asdict(RetentionSettings()).items():
        name = f"{SECTION}.{key}"
        with suppress(ValueError):  # the machine's agent refuses such a file
            if (fewer := int(str(before.get(name, default))) - int(str(after.get(name, default)))) > 0:
                yield f"{name} goes down, which deletes up to {fewer} backups of the cluster and of each volume"


def _settings(text: str) -> dict[str, Any]:
    """A name may be written with dots, which `settings_of` quotes."""
    return {name.replace('"', ""): value for name, value in settings_of(text).items()}


def _manifests(settings: Mapping[str, Any]) -> dict[str, str]:
    files = settings.get("p2p.files")
    entries = [each for each in files if isinstance(each, Mapping)] if isinstance(files, list) else []
    return {path: str(each.get("content", "")) for each in entries if is_manifest(path := str(each.get("path")))}
