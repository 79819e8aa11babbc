"""Storage of the tape: tables built from records, and their Zarr arrays in an Icechunk repository.

`tables` fills them with `row_builders` and `batches`, `arrays` encodes them, `columns` reads them back, and
`to_records` restores the records.
"""
