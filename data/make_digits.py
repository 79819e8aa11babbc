"""Make ``digits.bin`` anew: ``python data/make_digits.py``, with scikit-learn installed.

Each record holds 8 x 8 grey values from 0 to 255 and the digit, one byte each.  The pictures are the test set of
"Optical Recognition of Handwritten Digits" by E. Alpaydin and C. Kaynak (UCI Machine Learning Repository, 1998), as
scikit-learn distributes them under the BSD licence; their values from 0 to 16 are stretched.
"""

from pathlib import Path

import numpy as np
from sklearn.datasets import load_digits  # type: ignore[import-not-found]


def main() -> None:
    """Write the records in the order of scikit-learn, that of the people who wrote the digits."""
    digits = load_digits()
    grey = np.round(digits.data * 255 / 16).astype(np.uint8)
    path = Path(__file__).parents[1] / "workbench" / "datasets" / "digits.bin"
    np.concatenate([grey, digits.target.astype(np.uint8)[:, None]], axis=1).tofile(path)
    print(f"{path}: {len(grey):,} digits, {path.stat().st_size:,} bytes")


if __name__ == "__main__":
    main()
