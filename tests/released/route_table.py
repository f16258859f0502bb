"""Prints the API's routes with those of all plugins, as JSON.

`test_routes.py` runs this script on the source of a release, whose directory is the argument.
"""

import json
import re
import runpy
import sys
from pathlib import Path

from kairos_app.api.app import route_table
from kairos_app.api.openapi import describe
from kairos_core.registry import registry


def fields(schema, models, path="$", seen=()):
    """Yield the path of each field of a JSON schema, with each of its types and fixed values."""
    if (name := schema.get("$ref", "").rpartition("/")[2]) and name not in seen:
        yield from fields(models[name], models, path, (*seen, name))
    if schema.get("type", "null") != "null":
        yield f"{path}: {schema['type']}"
    for value in schema.get("enum", ()):
        yield f"{path} = {value}"
    for each in schema.get("anyOf", ()):
        yield from fields(each, models, path, seen)
    for key, each in schema.get("properties", {}).items():
        yield f"{path}.{key}"
        yield from fields(each, models, f"{path}.{key}", seen)
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            yield from fields(schema[key], models, f"{path}[]", seen)


def contract(operation, models):
    """Return what a client may rely on, and what it must send."""
    offers = []
    needs = ["a token"] if "security" in operation else []
    for part, message in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
        offers.append(part)
        for media, content in message.get("content", {}).items():
            schema = content["schema"]
            offers += [f"{part} {media} {field}" for field in ("", *fields(schema, models))]
            if part == "request":
                needs += schema.get("required", ())
    return {"offers": offers, "needs": needs}


def routes():
    document = describe([each for each in route_table(registry.load_plugins()) if not each.is_static])
    return {
        f"{method.upper()} {re.sub('{.*?}', '{}', path)}": contract(operation, document["components"]["schemas"])
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }


if __name__ == "__main__":
    source = Path(sys.argv[1])
    assert Path(registry.__file__).is_relative_to(source)
    entry_points_of = runpy.run_path(str(Path(__file__).parents[1] / "cli/command_tree.py"))["entry_points_of"]
    registry.entry_points = lambda group: [each for each in entry_points_of(source) if each.group == group]
    json.dump(routes(), sys.stdout)
