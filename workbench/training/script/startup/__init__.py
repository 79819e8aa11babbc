"""Folder on the import path of a script, whose code runs first in each of its Python processes."""
