"""Which files are manifests, and which objects they have."""

import json

import pytest

from kairos_core.config.manifests import addon_of, is_manifest, objects_in, with_documents

SHOP = "kind: Namespace\nmetadata: {name: shop}\n"
ORDERS = {"kind": "PersistentVolumeClaim", "metadata": {"name": "orders", "namespace": "shop"}}


@pytest.mark.parametrize(
    ("name", "addon"),
    [("shop.yaml", "shop"), ("a/shop.v2.YML", "shop"), ("shop.yaml.skip", ""), (".shop.yaml", ""), ("shop.txt", "")],
)
def test_k3s_names_an_addon_after_the_start_of_its_file(name, addon):
    path = f"/data/k3s/server/manifests/{name}"
    assert (addon_of(path), is_manifest(path)) == (addon, bool(addon))


@pytest.mark.parametrize(
    "text",
    [
        f"---\n{SHOP}--- # the data\n{json.dumps(ORDERS)}\n---",
        f"\ufeff{SHOP}---\n{json.dumps(ORDERS)}".replace("\n", "\r\n"),
        json.dumps(
            {"kind": "List", "items": [ORDERS, {"kind": "Namespace", "metadata": {"name": "shop"}}]}, indent="\t"
        ),
        f"{SHOP}---\n{{ broken\n---\n# empty\n---\n[1]\n---\n{json.dumps(ORDERS)}",
    ],
)
def test_objects_are_found_however_the_file_is_written_and_can_be_moved_to_another(text):
    found = objects_in(text)
    assert sorted(found) == ["Namespace shop", "PersistentVolumeClaim shop/orders"]
    assert objects_in(with_documents("# nothing", list(found.values()))).keys() == found.keys()


def test_an_object_without_a_namespace_is_the_one_in_the_default_namespace():
    written = "kind: Secret\nmetadata: {name: a, namespace: default}"
    assert objects_in(written).keys() == objects_in("kind: Secret\nmetadata: {name: a}").keys()
