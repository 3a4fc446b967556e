"""Transactions with snapshot isolation on the replicated map (docs/transactions.md). Read `transaction` first."""
