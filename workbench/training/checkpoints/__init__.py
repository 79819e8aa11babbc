"""Serialisation of learner states, and the files of a checkpoint.

- `states` serialises a learner's state in the layout of `state_layout`; `lending` keeps its device arrays readable.
- `checkpoint_files` writes and reads a checkpoint, through `state_files` and `write_errors`.
- `checkpoint_reader` reads the Orbax checkpoints of format 1.
- `checkpoint_thinning` chooses the checkpoints that stay on disk.
- `frozen_file`, `saved_opt_state` and `disk_arrays` hold frozen tensors, autosaved opt_state and file-backed arrays.

`workbench.tape.checkpoints` relates these files to a run's journal.
"""
