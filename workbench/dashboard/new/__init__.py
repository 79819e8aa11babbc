"""New-experiment page: the form for a run or a sweep, and a sweep's results."""
