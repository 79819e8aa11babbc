"""Replay page: a recorded run at a cursor.

`recording` is the tape as the page reads it, `playback` moves the cursor, `inspector` explains the event at it,
`figures` are drawn once and `figure_updates` moves them, `result` sums up the run.
"""
