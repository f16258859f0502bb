"""Repeats requests to the Kubernetes API server while the server is unavailable, for example during a restart."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from kairos_app.api.client import ApiClient
from kairos_app.builtin.access.accounts import Accounts
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.progress import Progress
from kairos_core import ApiServerUnavailableError, ControlError

DEFAULT_WAIT = 60.0
"""Seconds for which a command waits for the API server. The restart of an agent takes less."""

_T = TypeVar("_T")


class RetryingAccounts:
    """Runs operations on the accounts of users, and retries each operation for up to `wait` seconds."""

    def __init__(self, client: ApiClient, kubeconfig: str, wait: float) -> None:
        self._client, self._accounts, self._wait = client, Accounts(kubeconfig), wait

    def run(self, operation: Callable[[Accounts], Coroutine[Any, Any, _T]], outcome: str) -> _T:
        """Return the result of an operation, which must be safe to repeat.

        Raises ControlError when the wait is over. Its message ends with `outcome`, which describes the user's access.
        """
        progress = Progress(self._wait)
        while True:
            try:
                return asyncio.run(operation(self._accounts))
            except ApiServerUnavailableError as error:
                if progress.is_over:
                    raise ControlError(f"{error}. {outcome}") from None
                progress.report(f"Retrying for up to {self._wait:g} s: {error}")
            progress.pause()
            with suppress(ControlError):  # the server's address may have changed
                self._accounts = Accounts(fetch_kubeconfig(self._client))
