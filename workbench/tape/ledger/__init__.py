"""Token ledger: whether each processed token was merged, is pending or was lost."""
