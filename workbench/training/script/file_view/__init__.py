"""The private view of the file system that each copy of a script gets.

- `copy_files` sets the view up, and `caches` lists the folders that stay shared.
- `write_guard` has the kernel enforce the view, and `unguarded` covers kernels that cannot.
- `protection` chooses how strictly a trial is confined.
- `changed_files` records what the copies wrote.

The half that runs in the script's interpreter is in ``startup/workbench_files``.
"""
