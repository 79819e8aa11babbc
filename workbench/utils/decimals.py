"""Exact reading of a decimal number that has a suffix or a unit."""

import math
from decimal import MAX_PREC, Context, Decimal

_WITHOUT_ROUNDING = Context(prec=MAX_PREC)


def scale_decimal(digits: str, factor: float) -> int | float:
    """Return the decimal number in ``digits`` times a factor: an ``int`` if that is whole, else the nearest float.

    A text that `float` does not read is a `ValueError`.

    >>> 4.1 * 1e6, scale_decimal("4.1", 1e6), scale_decimal("350", 1e-3)
    (4099999.9999999995, 4100000, 0.35)
    """
    # Beyond the range of floats, a huge exponent would take too long to spell out.
    estimate = float(digits) * factor
    if not math.isfinite(estimate):
        return estimate
    if estimate == 0:
        return 0 if Decimal(digits) == 0 else estimate  # a number too small for a float is not whole

    product = _WITHOUT_ROUNDING.multiply(Decimal(digits), Decimal(str(factor)))
    if product == int(product):
        return int(product)
    return float(product)
