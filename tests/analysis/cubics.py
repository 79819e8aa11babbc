"""SciPy's monotone cubic, as the reference for reading between evaluations."""

import numpy as np
from scipy.interpolate import PchipInterpolator


def cubic_loss(places, losses, point):
    return np.exp(PchipInterpolator(places, np.log(losses))(point))


def cubic_reach(places, losses, target):
    return PchipInterpolator(places, np.log(losses)).solve(np.log(target), extrapolate=False)[0]
