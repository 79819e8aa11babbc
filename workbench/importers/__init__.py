"""Import of other trainers' event logs, as tapes with only the facts that the logs prove.

The stages of `api.import_logs`: `parsers` and `console` read rows; `detect_fields` or a `field_map` names their fields;
`validate` checks the values; `ordering` and `deltas` make steps and syncs of them; `records` makes the tape's records.
"""
