"""Work that does not reach the model: its measurement, its cause, and the settings that help.

A live run and a tape pass a window of their records to the same functions (docs/analyse/lost-work.md).
"""
