"""The status is typed three times: in the agent, for the API's schema, and for clients. All three must agree."""

import dataclasses
from typing import Any, get_args, get_origin, get_type_hints

import pytest

from kairos_app.api import schema, status
from kairos_app.control.interface import MachineStatus, NodeStatus
from kairos_core.interfaces.job import Activity
from kairos_core.model import Finding

TYPINGS = [
    (NodeStatus, schema.StatusShape, status.StatusDocument),
    (MachineStatus, schema.MachineShape, status.MachineDocument),
    (Finding, schema.FindingShape, status.FindingDocument),
    (Activity, schema.ActivityShape, status.ActivityDocument),
]
DOCUMENTS = {shape: document for _, shape, document in TYPINGS} | {schema.FindingKindShape: dict[str, Any]}

pytestmark = pytest.mark.parametrize(("model", "shape", "document"), TYPINGS)


def comparable(annotation: Any) -> Any:
    """Return a type with documents in place of shapes."""
    annotation = DOCUMENTS.get(annotation, annotation)
    return (get_origin(annotation) or annotation, *map(comparable, get_args(annotation)))


def test_all_three_have_the_same_fields(model: Any, shape: Any, document: Any) -> None:
    names = {each.name for each in dataclasses.fields(model)} - {"claims"}  # only other jobs see an activity's
    assert names == set(get_type_hints(shape)) == set(get_type_hints(document))


def test_clients_expect_the_types_of_the_schema(model: Any, shape: Any, document: Any) -> None:
    sent = {name: comparable(each) for name, each in get_type_hints(shape).items()}
    assert sent == {name: comparable(each) for name, each in get_type_hints(document).items()}


def test_the_schema_calls_no_field_optional_because_clients_require_all(model: Any, shape: Any, document: Any) -> None:
    defaults = {(each.default, each.default_factory) for each in dataclasses.fields(shape)}
    assert defaults == {(dataclasses.MISSING, dataclasses.MISSING)}
    assert not document.__optional_keys__
