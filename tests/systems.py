"""Differences between operating systems that tests depend on."""

import os

SEALED_FOLDER = "/proc" if os.path.isdir("/proc") else "/System"
"""Folder in which not even the superuser can create a file, on Linux and on macOS."""
