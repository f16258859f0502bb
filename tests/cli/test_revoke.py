"""How `kairos revoke` finds a machine that the status no longer lists."""

from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner
from kairos_fleet.cli import before_loss

from kairos_app.api.client import NotFoundError
from kairos_app.cli import loss_handlers
from kairos_app.cli.security import revoke
from kairos_app.cli.security.revoke import _announcement, _find
from kairos_core.errors import ControlError
from kairos_core.interfaces.loss import Loss
from kairos_core.model import PeerId

PEER = str(PeerId(bytes(32)))


def fake_signer() -> SimpleNamespace:
    """Return a signer whose agent knows the machine `stolen` only as a removed machine."""

    def get(*path: str) -> object:
        if path == ("machines",):
            return [{"peer": peer, "name": "twice"} for peer in ("AAAAAAAA", "BBBBBBBB")]
        if path == ("members",):
            return {"members": []}
        if path == ("machines", "stolen", "removal"):
            return {"peer": PEER, "name": "stolen"}
        raise NotFoundError("not found")

    def subject(text: str) -> dict[str, str]:
        if text != PEER:
            raise NotFoundError("not found")
        return {"peer": PEER, "name": "", "node": ""}

    client = SimpleNamespace(get=get, status=dict)
    return SimpleNamespace(book=SimpleNamespace(of=lambda _: {}), client=client, subject=subject)


def test_the_name_of_two_machines_is_refused_even_if_only_one_is_online() -> None:
    with pytest.raises(ControlError, match="AAAAAAAA, BBBBBBBB"):
        _find(fake_signer(), "twice")


def test_a_removed_machine_can_still_be_revoked_by_its_name() -> None:
    assert _find(fake_signer(), "stolen") == {"peer": PEER, "name": "stolen", "node": "stolen"}
    with pytest.raises(ControlError, match="no machine called 'other'"):
        _find(fake_signer(), "other")


def test_the_plan_says_what_is_lost_with_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    subject = {"peer": PEER, "name": "stolen", "is_master": True, "is_me": False, "alive": True, "values": []}
    signer = SimpleNamespace(other_cluster=lambda _: "", client=fake_signer().client)
    monkeypatch.setattr(revoke.Signer, "require_operator_key", lambda *_: signer)
    monkeypatch.setattr(revoke, "_find", lambda *_: subject)
    monkeypatch.setattr(revoke, "_plan", lambda *_: None)
    monkeypatch.setattr(revoke, "warn_of_losses", lambda _, peer: click.echo(f"lost with {peer}"))
    assert f"lost with {PEER}" in CliRunner().invoke(revoke.revoke, ["stolen", "--force", "--dry-run"]).stdout


@pytest.mark.parametrize("kind", ["operator", "node"])
def test_the_plan_promises_a_permanent_ban_only_for_a_node(monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    subject = {"peer": PEER, "name": "stolen", "is_master": False, "is_me": False, "alive": True, "values": []}
    client = fake_signer().client
    others = client.get
    client.get = lambda *path: [{"peer": PEER, "kind": kind}] if path == ("machines",) else others(*path)
    signer = SimpleNamespace(other_cluster=lambda _: "", client=client)
    monkeypatch.setattr(revoke.Signer, "require_operator_key", lambda *_: signer)
    monkeypatch.setattr(revoke, "_find", lambda *_: subject)
    monkeypatch.setattr(revoke, "_plan", lambda *_: None)
    monkeypatch.setattr(revoke, "key_holder_reason", lambda *_: "")
    monkeypatch.setattr(revoke, "warn_of_losses", lambda *_: None)
    plan = CliRunner().invoke(revoke.revoke, ["stolen", "--dry-run"], catch_exceptions=False).stdout
    assert ("banned permanently" in plan) == (kind == "node")
    assert ("kairos operator create --replace" in plan) == (kind == "operator")


def test_the_plan_for_a_former_master_names_the_ca_for_https() -> None:
    subject = {"peer": PEER, "name": "stolen", "is_master": False, "alive": False, "values": []}
    assert "kairos https untrust" in "".join(_announcement(subject, None, "was a master"))
    assert "https" not in "".join(_announcement(subject, None, ""))


@pytest.mark.parametrize("is_repeated", [False, True])
def test_only_the_first_revocation_records_which_keys_a_machine_has(
    monkeypatch: pytest.MonkeyPatch, is_repeated: bool
) -> None:
    holders = {"machines": [{"peer": PEER, "reason": "is a former master", "uid": "new"}]}
    monkeypatch.setattr(before_loss, "ApiClient", lambda _: SimpleNamespace(get=lambda _: holders))
    values = {f"stolen-keys/{PEER}": {"name": "stolen", "uid": "old"}} if is_repeated else {}
    signer = SimpleNamespace(book=SimpleNamespace(signed_values=lambda: values), set_value=values.__setitem__)
    loss = Loss(api=None, peer=PEER, name="stolen")
    assert loss_handlers.key_holder_reason(loss) == "is a former master"
    revoke._record(signer, loss)
    revoke._record(signer, Loss(api=None, peer="a worker"))
    assert values == {f"stolen-keys/{PEER}": {"name": "stolen", "uid": "old" if is_repeated else "new"}}
