"""The pace of ``tests/paced`` for a benchmark, which has no ``conftest.py`` to set it."""

import os
from contextlib import AbstractContextManager
from pathlib import Path
from unittest import mock

TESTS = Path(__file__).parents[1]


def paced_learners() -> AbstractContextManager:
    """Give a minimum time for a step to the learners that are started within the context."""
    folders = [str(TESTS / "paced"), str(TESTS.parent), *filter(None, [os.environ.get("PYTHONPATH")])]
    return mock.patch.dict(os.environ, PYTHONPATH=os.pathsep.join(folders))
