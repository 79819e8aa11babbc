"""Start page: the table of runs."""
