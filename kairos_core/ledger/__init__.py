"""The replicated ledger: signed entries, merge rules, quotas and expiry. No I/O."""
