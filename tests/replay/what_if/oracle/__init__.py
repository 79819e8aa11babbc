"""What-ifs set against fresh runs with the same change (docs/results/what-if-errors.md)."""
