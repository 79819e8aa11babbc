"""Start page: the table of runs.

`run_list` reads the rows, `run_table` shows them, `run_actions` are the buttons, and `housekeeping` renames, deletes
and resumes a run.
"""
