"""A stateful test of operator commands on the real ledger and stores."""
