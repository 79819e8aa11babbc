"""Storage of the tape: tables built from records, and their Zarr arrays in an Icechunk repository.

`tables` fills them: /events through `batches`, and the others through `row_builders`, `round_rows` and
`incarnation_rows`. `arrays` encodes them, `repository` commits them, `columns` reads them back, and `to_records`
restores the records.
"""
