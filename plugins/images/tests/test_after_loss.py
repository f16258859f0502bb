"""A restore from an outside copy names the pushed images that workloads need, and that no machine holds."""

from types import SimpleNamespace

from kairos_images.catalog import REGISTRY
from kairos_images.cli import after_loss, loss_handler
from kairos_images.records import read_record

from kairos_core import ControlError
from kairos_core.interfaces.loss import Recovery
from plugins.images.tests.test_update import NEW, OLD, TAG, deployment


def describe(*objects, held=()):
    return list(after_loss.describe_missing([read_record(kind, item) for kind, item in objects], held))


def test_each_missing_image_is_named_once_with_its_workloads():
    shop = deployment(TAG, "redis:7", f"{REGISTRY}/proxy")
    assert describe(("Deployment", shop), ("StatefulSet", deployment(TAG)))[1:] == [
        "  kairos image push proxy:latest    # Deployment default/shop",
        "  kairos image push shop:1    # Deployment default/shop, StatefulSet default/shop",
    ]


def test_held_images_and_earlier_revisions_are_not_named():
    earlier = deployment(f"{REGISTRY}/shop:0")
    earlier["metadata"]["ownerReferences"] = [{"kind": "Deployment", "name": "shop", "controller": True}]
    earlier["spec"]["replicas"] = 0
    assert describe(("Deployment", deployment(TAG)), ("ReplicaSet", earlier), held=[NEW]) == []


def test_a_workload_that_names_another_digest_gets_advice():
    lines = describe(("Deployment", deployment(f"{TAG}@{OLD}")), held=[NEW])
    assert "push shop:1 " in lines[1]
    assert "name a digest" in lines[2]


def test_a_hostile_name_cannot_add_to_a_command():
    assert "push a__reboot_:latest " in describe(("Deployment", deployment(f"{REGISTRY}/a;\nreboot\x1b")))[1]


def test_an_error_does_not_keep_the_volumes_from_being_restored(monkeypatch, capsys):
    def fail(*_):
        raise ControlError("no master answers")

    monkeypatch.setattr(after_loss, "ApiClient", lambda api: SimpleNamespace(get=fail))
    handler = loss_handler.ImagesLossHandler()
    handler.recover(Recovery(api=None, yes=True, destination="/mnt/nas"))
    assert "no master answers" in capsys.readouterr().err
    handler.recover(Recovery(api=None))
    assert capsys.readouterr() == ("", "")
