"""Says what the holder of a former operator key can do with the root certificate for HTTPS."""

from __future__ import annotations

from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
from kairos_apps.listing import AUTHORITIES
from kairos_core.interfaces.loss import Exposure, KeyChange, LossHandler

_FORMER_ROOT = Exposure(
    "The root CA for HTTPS. They can impersonate any .kairos name to the devices that trust it.",
    "On each such computer: kairos https untrust. Remove it from each phone. Then: kairos https enable",
)


class HttpsLossHandler(LossHandler):
    """The root is not replaced unasked, because `kairos https untrust` removes only the cluster's present one."""

    def exposures(self, change: KeyChange) -> list[Exposure]:
        client = ApiClient(change.api)
        authority = Signer.signed_values(client, AUTHORITIES).get(client.status()["network_id"])
        return [_FORMER_ROOT] if authority and authority["operator"] != client.get("orders")["operator"] else []
