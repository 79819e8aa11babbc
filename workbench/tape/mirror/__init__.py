"""Copy of a run in an object store or a folder: a log with the journal, and bundles of files.

See docs/deploy/mirror.md. `uploads` writes a mirror, `copies` downloads one, and `bucket` is the store under both.
"""
