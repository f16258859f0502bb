"""Requests a page until it is killed, and prints each attempt: request_pages.py ADDRESS HOST."""

import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException

TIMEOUT = 5.0
PAUSE = 0.2


def request(address, host):
    """Use a new connection, and do not retry. Return why the request has failed, or an empty string."""
    try:
        with closing(HTTPConnection(address, 80, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/mark", headers={"Host": host})
            response = connection.getresponse()
            return "" if response.read() == b"served\n" else f"status {response.status}"
    except (OSError, HTTPException) as error:
        return repr(error)


def main(address, host):
    while True:
        began = time.clock_gettime(time.CLOCK_BOOTTIME)
        error = request(address, host)
        print(began, time.clock_gettime(time.CLOCK_BOOTTIME), "failed" if error else "answered", error, flush=True)
        time.sleep(PAUSE)


if __name__ == "__main__":
    main(*sys.argv[1:])
