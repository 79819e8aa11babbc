"""Copy of a run in an object store or a folder (docs/deploy/mirror.md): a log with the journal, and bundles of files."""
