"""Study of the neighbouring methods on the same model, data, links and failures (docs/results/findings.md)."""
