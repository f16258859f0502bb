"""The interface of a peer service: a named endpoint on a node, to which other members open authenticated streams."""

from abc import ABC, abstractmethod

from kairos_core.interfaces.job import JobHost, _UnusedByDefault
from kairos_core.interfaces.transport import Stream


class PeerService(_UnusedByDefault, ABC):
    """Serves the streams that members open with `JobHost.open_stream` or `Control.open_stream`.

    A bridge that was started on demand keeps running while the attribute or property `is_in_use` is true.
    """

    @abstractmethod
    async def serve(self, stream: Stream, host: JobHost) -> None:
        """Exchange messages with one connecting peer. Must not block the event loop; up to 64 calls run at once.

        `stream.peer` is authenticated and a member, but any holder of the token is a member: authorize the request
        here. There is no time limit. The node cancels the call within a second if the caller is revoked, and closes
        the stream afterwards. A ProtocolError is counted as a drop; no exception stops the node.
        """
