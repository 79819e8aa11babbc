"""Surface and answers that `freeze.py` recorded of each release, by commit."""

import json
import lzma
from pathlib import Path

FROZEN = {
    path.parent.name: json.loads(lzma.decompress(path.read_bytes()))
    for path in sorted(Path(__file__).parent.glob("*/frozen.json.xz"))
}
