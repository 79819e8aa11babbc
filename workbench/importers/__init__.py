"""Import of other trainers' event logs, as tapes with only the facts that the logs prove.

The stages of `api.import_logs`:

1. `parsers`, `console` and `event_files` read rows.
2. `detect_fields` or a `field_map` names their fields.
3. `validate` checks the values, which `numbers` and `dates` read, in the user's `notation`.
4. `ordering` and `deltas` make steps and syncs of them.
5. `records` makes the tape's records.
"""
