"""Layers of applied settings add up, and only their recipients can read them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kairos_fleet.apply.action import ApplySettings
from kairos_fleet.apply.difference import describe_difference
from kairos_fleet.apply.layers import Layer, Selector, format_file, is_protected, merge, stack
from kairos_fleet.apply.sealing import read_layers, seal_layers
from kairos_fleet.cli.apply import _listing, _read
from kairos_fleet.cli.apply_reset import kept_by_reset, layers_before_reset
from kairos_fleet.client.settings import SettingsFile
from kairos_fleet.messages import ask
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.planning import Machine

from kairos_app.doctor.partial_config import SettingText, read_partial_config
from kairos_core import ConfigError, Identity, PeerId
from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.errors import OperationError
from kairos_testing.agents import Network

ALL, WORKERS, SHOP = Selector(), Selector(role="worker"), Selector(sites=("shop",))


def layer(selector: Selector, *unset: str, **values: str) -> Layer:
    return Layer(selector, {("p2p", name): SettingText(value, value) for name, value in values.items()}, unset)


def settings(layers: list[Layer], *, is_master: bool = False, site: str = "") -> dict[str, str]:
    values = merge(each for each in layers if each.selector.matches("a", is_master=is_master, site=site))
    return {key[-1]: value.yaml for key, value in values.items()}


def test_a_reset_keeps_the_outside_copy_only_on_the_machines_that_have_it() -> None:
    copy = Layer(ALL, {("p2p", "offsite", "destination"): SettingText("/nas", "/nas")})
    kept = kept_by_reset([layer(ALL, a="1"), copy, layer(SHOP, "p2p.offsite", "p2p.a", b="2")])
    assert settings(kept) == {"destination": "/nas"}
    assert settings(kept, site="shop") == {}
    assert kept_by_reset([layer(ALL, a="1"), layer(SHOP, "p2p.a")]) == []


def test_a_reset_that_cannot_fetch_the_settings_stops_the_outside_copy_only_on_request(capsys: Any) -> None:
    offsite = {"destination": "/nas"}
    failure = {"done": True, "result": "no machine has the file"}
    signer: Any = SimpleNamespace(client=SimpleNamespace(post=lambda *_: failure, get=lambda _: {"offsite": offsite}))
    target = {"sha256": "0" * 64, "size": 1}
    with pytest.raises(OperationError, match=r"the outside copy would stop.* add: --unset p2p\.offsite"):
        layers_before_reset(signer, target, ())
    assert layers_before_reset(signer, target, ["p2p.offsite"]) is None
    assert "The outside copy to /nas stops" in capsys.readouterr().err
    offsite.clear()
    assert layers_before_reset(signer, target, ()) is None
    assert "The reset removes them all" in capsys.readouterr().err


def test_later_settings_override_earlier_ones_on_the_selected_machines() -> None:
    layers = stack(stack([layer(ALL, a="1", b="1")], layer(WORKERS, b="2")), layer(SHOP, "p2p.a", c="3"))
    assert settings(layers, is_master=True) == {"a": "1", "b": "1"}
    assert settings(layers) == {"a": "1", "b": "2"}
    assert settings(layers, site="shop") == {"b": "2", "c": "3"}
    assert settings(stack(layers, layer(ALL, a="4")), site="shop")["a"] == "4"


def test_a_setting_that_no_longer_applies_to_any_machine_is_deleted() -> None:
    layers = stack([layer(WORKERS, a="old"), layer(SHOP, ab="1")], layer(WORKERS, a="new"))
    assert layers == [layer(SHOP, ab="1"), layer(WORKERS, a="new")]
    assert stack(layers, layer(ALL, "p2p.a")) == [layer(SHOP, ab="1")]
    assert stack(layers, layer(ALL, "p2p")) == []


def test_applied_settings_can_be_read_only_by_their_recipients() -> None:
    worker, master = Identity(bytes(32)), Identity(bytes([1] * 32))
    layers = [layer(ALL, a="1"), layer(WORKERS, password="swordfish")]
    content = seal_layers(layers, lambda selector: [worker.peer_id, *[master.peer_id] * (selector == ALL)])
    common, secret = read_layers(content)
    assert b"swordfish" not in content
    assert secret.open(secret.key_for(worker) or b"") == layers[1]
    assert secret.key_for(master) is None
    with pytest.raises(OperationError, match="does not decrypt"):
        secret.open(common.key_for(master) or b"")


def test_a_master_can_pass_on_the_key_of_a_machine_that_dies() -> None:
    operator, master, worker, other = (Identity(bytes([number] * 32)) for number in range(4))
    machines = [Machine(peer=each.peer_id, name="", is_master=each is master) for each in (master, worker, other)]
    file = SettingsFile(SimpleNamespace(key=operator), [layer(Selector((str(worker.peer_id),)), a="1")], machines)
    [sealed] = read_layers(file._content)
    assert [bool(sealed.key_for(each)) for each in (operator, master, worker, other)] == [True, True, True, False]


async def test_only_the_selected_members_get_the_key_to_encrypted_settings(network: Any) -> None:
    master, holder, late, revoked = await network.with_master("holder", "late", "revoked")
    network.topics["peers"] = {peer: {"kind": "node"} for peer in network.nodes}
    secret = layer(WORKERS, password="swordfish")
    content = seal_layers([secret], lambda _: [holder.peer])
    blob = holder.put(content)
    order = Order(
        kind="settings", id="a", title="", time=0, batches=(), target={"sha256": blob.digest, "size": blob.size}
    )
    holder.signed_values = lambda _: {"settings": order.to_json()}
    holder.is_member = lambda peer: peer != revoked.peer
    request = {"request": "settings-key", "digest": blob.digest, "layer": 0}

    key = bytes.fromhex((await ask(late, holder.peer, request))["key"])
    assert read_layers(content)[0].open(key) == secret
    for asker in (master, revoked):
        with pytest.raises(OperationError, match="not for the machine that asks"):
            await ask(asker, holder.peer, request)


async def test_a_first_start_fetches_the_settings_from_the_machine_that_has_ordered_them(network: Any) -> None:
    master, laptop = await network.with_master("laptop")
    network.topics["peers"] = {master.peer: {"kind": "node"}, laptop.peer: {"kind": "operator"}}
    blob = laptop.put(seal_layers([layer(ALL, site="shop")], lambda _: [master.peer]))
    target = {"sha256": blob.digest, "size": blob.size}
    order = Order(kind="settings", id="a", title="", time=0, batches=(), target=target, source=str(laptop.peer))
    master.signed_values = lambda _: {"settings": replace(order, origin="restore").to_json()}
    assert b"shop" in await ApplySettings(master.fleet).content_for(target)


def test_the_diff_of_a_settings_file_hides_secret_values(tmp_path: Path) -> None:
    file = tmp_path / "change.yaml"
    file.write_text(
        "users: [me]\np2p: {site: 007, dns: yes}\n"
        "k3s:\n  args: [--token=swordfish, --disable=traefik]\n  env: {PASSWORD: 'sword \"fish\" ü'}\n"
    )
    values, warnings = read_partial_config(file)
    assert "so they are ignored: users" in warnings[-1]
    assert describe_difference({}, values) == (
        "+ k3s.args: --token=***",
        "+ k3s.args: --disable=traefik",
        "+ k3s.env.PASSWORD: ***",
        "+ p2p.dns: true",
        "+ p2p.site: 007",
    )
    file.write_text(format_file(values))
    assert read_partial_config(file)[0] == values
    assert load_yaml(file.read_text())["k3s"]["env"] == {"PASSWORD": 'sword "fish" ü'}


def test_a_protected_setting_is_also_protected_under_its_old_name(tmp_path: Path) -> None:
    (file := tmp_path / "change.yaml").write_text("kairos: {network_id: other}\n")
    assert [is_protected(".".join(key)) for key in read_partial_config(file)[0]] == [True]


def test_a_misspelt_setting_is_refused_with_its_line(tmp_path: Path) -> None:
    (file := tmp_path / "change.yaml").write_text("p2p:\n  loglevl: debug\n")
    with pytest.raises(ConfigError, match=r"line 2.*did you mean loglevel"):
        read_partial_config(file)


@pytest.mark.parametrize("engine", ["k3s", "kubeadm"])
@pytest.mark.parametrize(
    ("owner", "text"), [("k3s", "k3s-agent: {args: [-v]}"), ("kubeadm", "kubeadm: {kubelet_args: [--v=2]}")]
)
def test_apply_warns_only_about_the_block_of_an_engine_that_the_cluster_does_not_run(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], engine: str, owner: str, text: str
) -> None:
    (file := tmp_path / "change.yaml").write_text(text)
    assert len(_read(file, [Machine(peer=PeerId(bytes(32)), name="a", is_master=True, engine=engine)])) == 1
    warnings = capsys.readouterr().err
    assert warnings == "" if engine == owner else f"has no effect, because the engine is {engine}" in warnings


@pytest.mark.parametrize(
    ("choice", "error"),
    [
        ("disabled: [tls]", "line 1: p2p.plugins.disabled turns off every transport"),
        ("disabled: [k3s]", "only a machine's own files can turn off its engine"),
        ("disabled: [kairos-fleet]", "the job fleet applies the settings"),
        ("discovery: [mdsn]", "(?s)no discovery is called 'mdsn'.*--allow-missing-plugins"),
    ],
)
def test_apply_refuses_a_choice_of_plugins_that_machines_cannot_try(tmp_path: Path, choice: str, error: str) -> None:
    (file := tmp_path / "change.yaml").write_text(f"p2p: {{plugins: {{{choice}}}}}")
    machines = [Machine(peer=PeerId(bytes(32)), name="a", is_master=True, engine="k3s")]
    with pytest.raises(OperationError, match=error):
        _read(file, machines)


def test_apply_accepts_a_name_that_looks_misspelt_on_request(tmp_path: Path) -> None:
    (file := tmp_path / "change.yaml").write_text("p2p: {plugins: {discovery: [mdns2]}}")
    assert list(_read(file, [], allow_missing_plugins=True)) == [("p2p", "plugins", "discovery")]


async def test_a_machine_refuses_a_plugin_that_it_lacks_although_the_laptop_allows_it(
    network: Any, tmp_path: Path
) -> None:
    (file := tmp_path / "change.yaml").write_text("p2p: {plugins: {discovery: [owl]}}")
    values = _read(file, [])
    master, _ = await network.with_master("laptop")
    (own := tmp_path / "own.yaml").write_text(Network.new(1).cloud_config())
    master.config_paths = (str(own),)
    action = ApplySettings(master.fleet)
    action._prepared.parent.mkdir(parents=True, exist_ok=True)
    action._prepared.write_text(format_file(values))
    with pytest.raises(OperationError, match=r"would be invalid: kairos apply, line \d+: no discovery is called 'owl'"):
        await action._validate()


def test_the_list_of_applied_settings_does_not_look_like_a_difference() -> None:
    machines = [Machine(peer=PeerId(bytes(32)), name="a")]
    assert _listing([layer(ALL, b="1")], machines) == "These settings are applied:\na:\n  p2p.b: 1"
