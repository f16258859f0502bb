"""The exceptions that Kairos raises deliberately.

    KairosError
    ├── ConfigError      a config file, flag or token is invalid
    ├── PluginError      a plugin is missing, broken, or registers a duplicate name
    ├── ProtocolError    a peer sent invalid data: counted, never fatal
    ├── TransportError   a peer is unreachable or disconnected
    ├── StoreError       the ledger cannot be read or written on this disk
    ├── NetworkError     an interface, address or route cannot be created
    ├── EngineError      Kubernetes cannot be installed, started or queried
    ├── ServiceError     the agent's service cannot be installed, started or removed
    └── ControlError     the running agent cannot carry out a command

A message says what happened (with the value), why or what was expected, and what to do next. No message contains a
secret. The command line prints it as one line and exits with 1.
"""


class KairosError(Exception):
    """The base class of all errors that Kairos raises deliberately."""


class ConfigError(KairosError):
    """The configuration, a flag or the token is invalid."""


class PluginError(KairosError):
    """A plugin is missing or broken, or two plugins register the same name."""


class ProtocolError(KairosError):
    """A peer sent data that violates the protocol.

    `drop` is the name under which the drop is counted (see `kairos_core.net.drops.Drop`).
    """

    def __init__(self, drop: str, detail: str = "") -> None:
        super().__init__(f"{drop}: {detail}" if detail else str(drop))
        self.drop = str(drop)


class TransportError(KairosError):
    """A peer is unreachable, refused the connection, or disconnected."""


class UnknownServiceError(TransportError):
    """A peer has no service of the requested name: it lacks the plugin, or has a version without that service."""


class StoreError(KairosError):
    """The ledger cannot be read from or written to this disk."""


class NetworkError(KairosError):
    """An interface, an address or a route cannot be created."""


class AddressTakenError(NetworkError):
    """The requested VPN address belongs to another machine, so trying again will not help."""


class EngineError(KairosError):
    """Kubernetes cannot be installed, started or queried."""


class ApiServerUnavailableError(EngineError):
    """The Kubernetes API server is unreachable or temporarily failing, so the same request may succeed later."""


class WriteConflictError(EngineError):
    """Another client has written a Kubernetes object since it was read. Read it again, and repeat the change."""


class ExternalDatastoreError(EngineError):
    """The cluster's data is in an external database, whose objects Kairos neither backs up nor restores."""

    def __init__(self, setting: str = "p2p.auto.ha.external_db") -> None:
        super().__init__(
            f"the cluster's data is in an external database ({setting}), which Kairos does not back up or restore. "
            "Use the database's own tools."
        )


class ServiceError(KairosError):
    """The agent's service cannot be installed, started, stopped or removed on this machine."""


class ControlError(KairosError):
    """A command cannot be carried out by the running agent, or none is running."""
