"""Export of a run to other programs' formats: its model, and its tape."""
