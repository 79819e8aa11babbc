"""Metrics of a run, one file each: numbers from columns, the labelled Dataset, and the report (docs/analyse/metrics.md)."""
