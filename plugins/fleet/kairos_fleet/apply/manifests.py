"""Finds the manifests in the applied settings, and keeps their objects when the settings go back. No I/O."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from kairos_app.doctor.partial_config import file_of, file_text
from kairos_core import SecretStr
from kairos_core.config.manifests import addon_of, is_manifest, objects_in, with_documents
from kairos_fleet.apply.layers import Layer, Values, file_path


def manifests_in(values: Values) -> dict[str, str]:
    """Return the text of each manifest, by its path."""
    return {file_path(key): file_of(value).text for key, value in values.items() if is_manifest(file_path(key))}


def documents_for(path: str, manifests: Mapping[str, str]) -> dict[str, str]:
    """Return the objects of those manifests that a text at this path replaces, as `objects_in` does."""
    texts = (text for other, text in manifests.items() if (addon_of(other) or other) == (addon_of(path) or path))
    return {name: document for text in texts for name, document in objects_in(text).items()}


def keeping_objects(
    earlier: Sequence[Layer], later: Sequence[Layer], existing: Mapping[str, Collection[str]]
) -> tuple[list[Layer], dict[str, list[str]]]:
    """Add the `existing` objects of the later manifests to the earlier ones. Also return their names, by path."""
    kept: dict[str, list[str]] = {}
    layers = []
    for layer in earlier:
        values = dict(layer.values)
        for key, value in layer.values.items():
            if not is_manifest(path := file_path(key)):
                continue
            file = file_of(value)
            documents: dict[str, str] = {}
            for each in later:
                documents |= documents_for(path, manifests_in(each.values))
            lacking = set(existing.get(path, ())) - objects_in(file.text).keys()
            if names := [name for name in documents if name in lacking]:
                text = with_documents(file.text, [documents[name] for name in names])
                values[key] = file_text(replace(file, content=SecretStr(text)))
                kept[path] = names
        layers.append(replace(layer, values=values))
    return layers, kept
