"""The length of a run.

`limits` reads the limits from the settings, and measures progress toward them; `text` words both. `conversions`
converts between tokens, steps, merges and seconds. `budgets` reads what a user gives, and `smallest_budget` refuses
tokens that are too few for a merge.
"""

from workbench.config.length.limits import BUDGET_KEYS, NO_LIMIT, RunLength, RunProgress, Spent, is_limit

__all__ = ["BUDGET_KEYS", "NO_LIMIT", "RunLength", "RunProgress", "Spent", "is_limit"]
