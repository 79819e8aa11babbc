"""Storage of the tape: tables built from records, and their Zarr arrays in an Icechunk repository."""
