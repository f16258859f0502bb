"""The operations that the HTTP API can request from a running agent."""
