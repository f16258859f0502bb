"""Sequences of commands from the last release's manual, with the results that this release gives."""

import json
import shutil
import sys
from pathlib import Path

from kairos_testing.agents import CONFIG
from kairos_testing.images import oci_archive
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.small_s3 import BUCKET, SmallS3
from kairos_testing.volumes import fake_kubectl
from kairos_testing.webhook import Webhook
from tests.offsite.mirrored import ACCESS_KEY, FETCH, SECRET_KEY
from tests.released.script import FILES, TIMEOUT


async def everyday(script):
    await script.add_laptop("laptop")
    await script.deploy("node-1", "node-2")
    await _inspect(script)
    await _publish(script)
    await _change_settings(script)
    await _use_a_volume(script)
    await _notify(script)
    await _run_a_pipeline(script)


async def _inspect(script):
    await script.read("kairos backup create")
    await script.read("kairos backup list")
    await script.read("kairos backup verify")
    await script.read("kairos status")
    await script.run("kairos status", "--no-such-flag", code=2)
    await script.read("kairos role list")
    await script.run("kairos role set node-3 worker", code=1)  # there is no such machine
    await script.read("kairos operator show")
    await script.read("kairos validate", CONFIG)
    await script.read("kairos doctor")


async def _publish(script):
    script.file("shop.tar").write_bytes(oci_archive("shop:1", [{"/app": b"shop"}]))
    reference = await script.run("kairos image push", "shop.tar")
    [image] = await script.read("kairos image list")
    assert reference == image["reference"] + "\n"
    await script.run("kairos image remove shop:1")
    await script.run("kairos image remove shop:1", code=1)

    master = script.nodes["node-1"].machine
    master.path("/run/ingress.json").write_text(json.dumps(ingress_object("shop", "shop.kairos")))
    await fake_kubectl(master, "create", "-f", "/run/ingress.json")
    await script.run("kairos https enable", "--yes")

    async def require_listed():
        if "https://" not in await script.run("kairos open"):
            raise LabError("the shop has no certificate")

    await eventually(require_listed, TIMEOUT)
    [line] = (await script.run("kairos open")).splitlines()
    assert line.split()[0] == "https://shop.kairos"
    await script.read("kairos open")


async def _change_settings(script):
    script.file("change.yaml").write_text("k3s-agent: {args: [--node-label=shelf=top]}")
    await script.run("kairos apply change.yaml --role worker", "--yes")
    await script.read("kairos rollout status")
    assert "k3s-agent.args" in await script.run("kairos apply", "--yes")
    await script.run("kairos rollout undo", "--yes")
    assert "k3s-agent.args" not in await script.run("kairos apply", "--yes")


async def _use_a_volume(script):
    await script.add_volume("node-1", "monday")
    await script.run("kairos volume backup shop/db")
    await script.read("kairos volume list")
    script.examples["3f9a0c1d"] = (await script.read("kairos volume list shop/db"))[0]["id"]
    data = script.data("node-1")
    data.write_text("a mistake")
    await script.run("kairos volume restore shop/db", "--yes", code=1)
    await script.read("kairos volume files shop/docs --backup 3f9a0c1d")
    await script.run("kairos volume restore shop/db 3f9a0c1d", "--replace-existing", "--yes")
    assert data.read_text() == "monday"
    assert [each.read_text() for each in data.parents[1].glob("db.replaced-*/file")] == ["a mistake"]

    data.write_text("tuesday")
    await script.run("kairos volume move shop/db edge-2", "--yes", "--timeout", "5m")
    assert script.data("node-2").read_text() == "tuesday"
    await script.run("kairos volume forget shop/db --older-than 48h", "--yes", code=1)  # none is that old
    await script.run("kairos volume disable")
    await script.run("kairos volume enable", "--yes")


async def _notify(script):
    hook = await Webhook.start(await script.lab.add("provider"))
    script.examples |= {"https://hooks.example/kairos": hook.url, "node-3": "node-2", "ntfy": "webhook"}
    await _add_webhook(script)
    assert hook.messages()
    await script.run("kairos notify mute node-3 --for 2d")
    await script.read("kairos notify list")
    await script.run("kairos notify unmute node-3")
    await script.run("kairos notify remove ntfy")


async def _run_a_pipeline(script):
    script.environment = {"KAIROS_OPERATOR_KEY": script.network.operator_key, "KAIROS_CLUSTER_CONFIG": script.config}
    script.file("cluster.yaml").write_text("k3s-agent: {args: [--node-label=shelf=low]}")
    await script.read("kairos apply cluster.yaml --reset --dry-run --json")
    assert "shelf=low" not in await script.run("kairos apply", "--yes")
    await script.run("kairos apply cluster.yaml --reset --yes")
    assert "shelf=low" in await script.run("kairos apply", "--yes")
    await script.run("kairos image prune --older-than 7d")
    await script.read("kairos operator orders")


async def losses(script):
    """An object is created by mistake, a worker with a volume dies, and then all machines are lost."""
    await script.add_laptop("laptop")
    await script.deploy("node-1", "node-3")
    master = script.nodes["node-1"].machine
    script.examples["3f9a0c1d"] = (await script.read("kairos backup create"))["id"]
    await fake_kubectl(master, "create", "namespace", "mistake")
    await script.run("kairos restore 3f9a0c1d", "--yes")
    assert "mistake" not in await fake_kubectl(master, "get", "namespaces")
    await script.until_ready()

    await script.add_volume("node-3", "orders")
    await script.run("kairos volume backup shop/db")
    await script.nodes.pop("node-3").machine.power_off()
    await script.until_ready()
    await script.run("kairos status")  # only the doctor fails for a problem
    await script.run("kairos doctor", code=1)
    await script.run("kairos node remove node-3", "--yes")
    assert script.data("node-1").read_text() == "orders"

    await script.run("kairos backup create")
    await script.run("kairos volume export /mnt/nas/data")
    await script.run("kairos backup download --output /mnt/nas/cluster.age")
    nas = shutil.copytree(script.laptop.path(FILES), (await script.lab.add("nas")).path(FILES))
    await script.lose_everything()
    await script.add_laptop("new-laptop")
    shutil.copytree(nas, script.laptop.path(FILES), dirs_exist_ok=True)
    await script.deploy("new-1")
    await script.run("kairos restore /mnt/nas/cluster.age --force", "--yes")
    await script.run("kairos volume restore shop/db --from /mnt/nas/data", "--yes")
    assert script.data("new-1").read_text() == "orders"


async def rebuild(script):
    """The cluster returns from its outside copy, and the script sets everything up again."""
    provider = await script.lab.add("provider")
    hook = await Webhook.start(provider)
    s3 = await SmallS3.start(provider)
    s3.add_key(ACCESS_KEY, SECRET_KEY)
    bucket = f"s3://{BUCKET}/home"
    script.environment |= {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    script.examples |= {"s3://bucket/home": bucket, "https://s3.example.com": s3.endpoint}
    script.examples["https://hooks.example/kairos"] = hook.url

    await script.add_laptop("laptop")
    await script.deploy("node-1")
    await _set_up(script)
    await script.add_volume("node-1", "orders")
    await script.run("kairos volume backup shop/db")
    await script.run("kairos backup create")
    place = "s3://bucket/home --endpoint https://s3.example.com"
    await script.run(f"kairos backup mirror {place}", "--config", CONFIG, "--yes")
    await script.until("kairos volume list", lambda _: any("/indexes/volumes/" in each.name for each in s3.changes()))
    await script.read("kairos backup list --outside")

    await script.lose_everything()
    await script.add_laptop("new-laptop")
    python = sys.executable if script.program == "kairos" else str(Path(script.program).with_name("python"))
    fetched = await script.laptop.run(python, "-c", FETCH, bucket, "--endpoint", s3.endpoint, env=script.environment)
    script.config = fetched.stdout
    await script.deploy("new-1")
    await script.run(f"kairos restore {place}", "--yes")
    assert script.data("new-1").read_text() == "orders"
    await _set_up(script)


async def _set_up(script):
    script.file("shop.tar").write_bytes(oci_archive("shop:1", [{"/app": b"shop"}]))
    await script.run("kairos image push shop.tar --name shop:1")
    await script.run("kairos https enable", "--yes")
    await _add_webhook(script)


async def _add_webhook(script):
    script.examples["https://ntfy.example/TOPIC"] = script.examples["https://hooks.example/kairos"]
    await script.run("kairos notify add https://ntfy.example/TOPIC", "--format", "json")
