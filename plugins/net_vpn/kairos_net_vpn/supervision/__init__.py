"""The agent's supervision of the data plane process: start, restart, takeover, and peer updates."""
