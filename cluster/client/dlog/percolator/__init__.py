"""Transactions with snapshot isolation on the replicated map (docs/explanation/transactions.md). Read `transaction` first."""
