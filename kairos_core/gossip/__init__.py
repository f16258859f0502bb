"""Membership, failure detection (SWIM), and the replication of the ledger between peers. No I/O."""
