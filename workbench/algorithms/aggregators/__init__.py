"""Merge rules, one file each: from contributions and weights to one outer gradient."""

from workbench.algorithms.aggregators.mean import MEAN
from workbench.algorithms.aggregators.rda import RDA
from workbench.algorithms.aggregators.rda_all import RDA_ALL
from workbench.algorithms.aggregators.rda_embedding import RDA_EMBEDDING
from workbench.algorithms.aggregators.rda_rows import RDA_ROWS
from workbench.algorithms.interfaces import Aggregator

AGGREGATORS: dict[str, Aggregator] = {
    "mean": MEAN,
    "rda": RDA,
    "rda_all": RDA_ALL,
    "rda_embedding": RDA_EMBEDDING,
    "rda_rows": RDA_ROWS,
}
"""Compiled merge rules by their names in configuration and tape."""

__all__ = ["AGGREGATORS"]
