"""Replay page: a recorded run at a cursor."""
