"""Export of a run to other programs' formats: its model, and its tape.

`api` has `export`, with CSV and netCDF; `model` writes transformers folders and Orbax checkpoints, `perfetto` traces.
"""
