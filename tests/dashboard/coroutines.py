"""Coroutines in tests that may share their process with a browser."""

import asyncio
from concurrent.futures import ThreadPoolExecutor


def run_coroutine(coroutine):
    """Return the result of ``asyncio.run`` in another thread.

    Playwright keeps an event loop running in the main thread until the last test of this package ends. There
    ``asyncio.run`` fails, but only if the worker happened to get a browser test earlier.
    """
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, coroutine).result()
