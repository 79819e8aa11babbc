"""A copy's view of the files, and the places to which it writes (``docs/train/own-loop.md``, "Files").

It runs in the script's Python, 3.8 or later, before the script's first line. So it uses only the standard library:
numpy reads variables that a script may still set. Its imports are relative, since the workbench imports it too.
"""
