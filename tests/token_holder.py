"""A holder of the token who signs an order without the checks of the commands."""

GIVE_ORDER = """
import sys
from base64 import b64encode
from kairos_app.api.client import ApiClient
from kairos_app.cli.token_key import read_token_key
from kairos_core import ControlError
from kairos_core.trust.signed_orders import Order, sign_order

client = ApiClient(None)
network = bytes.fromhex(client.get("orders")["network"])
order = sign_order(Order("value", sys.argv[1], 1, {"value": True}), read_token_key(client), network)
try:
    client.put({"orders": [b64encode(order.raw).decode()]}, "orders")
except ControlError as error:
    print(error)
"""
"""A program that offers the signed value with the key of its argument, and prints the refusal, if any."""


async def has_order(machine, key):
    return f" {key} " in (await machine.run("kairos", "operator", "orders")).stdout
