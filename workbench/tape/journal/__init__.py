"""The journal: the append-only file from which the tape is made."""
