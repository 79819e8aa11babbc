"""Token ledger: whether each processed token was merged, is pending or was lost.

`incremental` is the rule, record by record, with a `book` for each learner and fragment; `vectorized` is its fast path
for a whole tape.
"""
