"""Metrics of a run, one file each: numbers from columns, the labelled Dataset, and the report.

See docs/analyse/metrics.md.
"""
