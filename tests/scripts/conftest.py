"""Collection of the tests of scripts."""

collect_ignore = ["sized.py"]  # it trains when it is imported, as it would be for doctests
