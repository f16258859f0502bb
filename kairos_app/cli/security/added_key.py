"""The steps of `kairos operator adopt` after a network has got its first operator key. A second run continues them.

Unlike a replacement of the key, this leaves the network's secret as it is, so the token still admits new machines.
"""

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.loss_handlers import change_key, find_exposures
from kairos_app.cli.progress import confirm
from kairos_app.cli.security.key_replacement import print_exposures, print_orders, sign_again
from kairos_app.cli.signing import Signer, read_orders
from kairos_core.errors import ControlError, KairosError
from kairos_core.interfaces.loss import KeyChange
from kairos_core.trust.signed_orders import ADOPTING_TOKEN


def adopt_token_orders(api: str | None, *, yes: bool) -> bool:
    """Sign the token's orders with the operator key, and seal their secrets for it. Raises KairosError.

    Return False, and change nothing, if that is not needed.
    """
    client = ApiClient(api)
    client.catch_up()
    book, disagreement = read_orders(client)
    if book is None or not (book.inherited_from_token() or book.signed_values(ADOPTING_TOKEN)):
        return False
    if disagreement.message:  # they would miss the settings that are sealed again
        raise ControlError(f"nothing was changed, because {disagreement.message}")
    signer = Signer.require_operator_key(client, "adopt the token's orders")
    if orders := signer.book.inherited_from_token():
        click.echo(f"The operator key will sign the {len(orders)} order(s) below, which the token has signed:")
        print_orders(orders)
        confirm("Are these orders yours?", yes=yes, advice="You can undo unwanted orders afterwards.")
        signer.set_value(ADOPTING_TOKEN, True)
        sign_again(signer, orders)
    change = KeyChange(api=api)
    try:
        change_key(change)
        signer.set_value(ADOPTING_TOKEN, None)
    except KairosError as error:
        raise ControlError(
            f"{str(error).rstrip('.')}.\nSome data is not sealed for the operator key yet. To continue, run: "
            "kairos operator adopt"
        ) from None
    click.echo("The token's orders are now signed with the operator key.")
    if exposures := list(find_exposures(change)):
        print_exposures("Whoever has the token may have read:", exposures)
    return True
