"""The asyncio drivers of the state machine in `node`. They own the clock, the sockets and the files."""
