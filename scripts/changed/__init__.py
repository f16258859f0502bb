"""`./run test changed`, which runs the tests that a change can affect."""
