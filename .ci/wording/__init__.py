"""Rules of ``check_words.py``, one kind a module."""
