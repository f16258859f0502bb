"""The plan of a removal names the destinations that lose their last sender."""

from types import SimpleNamespace

import pytest
from kairos_notify import loss_handler

from kairos_core.interfaces.loss import Loss


@pytest.mark.parametrize(("senders", "is_named"), [(["old"], True), (["old", "other"], False), (["other"], False)])
def test_only_the_last_sender_is_named(monkeypatch, capsys, senders, is_named):
    listing = {"cluster": "kairos", "destinations": [{"name": "phone", "senders": [{"peer": it} for it in senders]}]}
    destination = SimpleNamespace(name="phone", format="ntfy", sealed_keys=senders)
    monkeypatch.setattr(loss_handler, "ApiClient", lambda _: SimpleNamespace(get=lambda _: listing))
    monkeypatch.setattr(loss_handler.Signer, "signed_values", lambda *_: {})
    monkeypatch.setattr(loss_handler, "parse_destinations", lambda _: [destination])
    loss_handler.NotifyLossHandler().plan(Loss(api=None, peer="old", will_save=True))
    assert capsys.readouterr().out.endswith("kairos notify add URL --name phone --format ntfy\n") == is_named
