"""The child process that talks to the router. Its argument is an order, and it prints the result."""

from __future__ import annotations

import asyncio
import codecs
import ctypes
import os
import struct
import sys

from kairos_discovery_portmap.upnp.orders import Order, Result
from kairos_discovery_portmap.upnp.router import RouterError, connect
from kairos_discovery_portmap.upnp.table import MappingTable

NOBODY = 65534

_PR_SET_NO_NEW_PRIVS = 38  # linux/prctl.h
_CAPABILITY_VERSION_3 = 0x20080522  # linux/capability.h


async def perform(order: Order) -> Result:
    """Change the router's mappings. A failure is a result too."""
    try:
        async with connect(order.gateway) as connection:
            return await MappingTable(connection, order.own).change(order) if connection else Result()
    except RouterError as error:
        return Result(refusal=str(error))
    except Exception as error:  # the library raises many kinds of errors for a malformed document
        return Result(refusal=f"its UPnP response is invalid ({type(error).__name__})")


def give_up_privileges() -> None:
    """Change from root to the user `nobody`, and drop all capabilities permanently. Raises OSError."""
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
    libc = ctypes.CDLL(None, use_errno=True)
    header = struct.pack("=Ii", _CAPABILITY_VERSION_3, 0)
    if libc.capset(header, bytes(24)) or libc.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "cannot drop the capabilities")


def main() -> None:
    order = Order.decode(sys.argv[1].encode())
    codecs.lookup("idna")  # load it now: `nobody` may be unable to read a Python in root's home directory
    give_up_privileges()
    sys.stdout.buffer.write(asyncio.run(perform(order)).encode())
    sys.stdout.flush()


if __name__ == "__main__":
    main()
