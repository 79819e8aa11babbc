"""What tests need to know about the operating system."""

import os

SEALED_FOLDER = "/proc" if os.path.isdir("/proc") else "/System"
"""Folder in which not even the superuser can create a file, on Linux and on macOS."""
