"""The studies' corpus: the GNU Collaborative International Dictionary of English (GCIDE), in 32 symbols.

A small vocabulary keeps the head cheap, so that params and time go into the layer.
"""

import gzip
import re
import string
import zlib
from pathlib import Path

import numpy as np
import xxhash

from workbench.errors import ConfigError
from workbench.host.cores import user_cache
from workbench.utils.files import name_draft

DICTIONARY = Path("/usr/share/dictd/gcide.dict.dz")
"""Path of the text in Debian's package dict-gcide."""
DIGEST = "af1522e74316647b"
"""xxh3-64 of the tokens that the stored results were trained on."""
SYMBOLS = f" {string.ascii_lowercase}.,;-'"
MARKUP = re.compile(r"\[[^\]]*\]|\\[^\\\n]*\\")
"""Sources and etymologies, which stand in brackets, and pronunciations, between backslashes."""

# One in `VALIDATION_EVERY` blocks of `BLOCK` tokens goes into the validation set.
BLOCK = 4096
VALIDATION_EVERY = 40


def tokenize(text: str) -> np.ndarray:
    """Return the indices into `SYMBOLS`, uint16 (token,), of a text without its markup; all else is one space."""
    words = re.findall(f"[{re.escape(SYMBOLS[1:])}]+", MARKUP.sub(" ", text.lower()))
    to_index = bytes.maketrans(SYMBOLS.encode(), bytes(range(len(SYMBOLS))))
    return np.frombuffer(" ".join(words).encode().translate(to_index), np.uint8).astype(np.uint16)


def corpus_folder() -> Path:
    """Return the place of the token shards in the user's cache; `write_corpus` fills it."""
    return user_cache() / f"gcide-{DIGEST}"


def write_corpus(dictionary: Path, folder: Path) -> None:
    """Write ``train.npy`` and ``val.npy`` into a folder, unless they are there.

    Raises ConfigError: the dictionary is missing, or is another text.
    """
    if (folder / "val.npy").exists():
        return
    advice = "install it with: apt install dict-gcide; or train on your own text (--data) or a preset's (--preset)"
    try:
        tokens = tokenize(gzip.decompress(dictionary.read_bytes()).decode("latin-1"))
    except (OSError, EOFError, zlib.error) as error:
        raise ConfigError(
            f"the corpus of the studies, {dictionary}, cannot be read; {advice}", key="data.path"
        ) from error
    if xxhash.xxh3_64_hexdigest(tokens) != DIGEST:
        raise ConfigError(f"{dictionary} is not the text of dict-gcide 0.48.5; {advice}", key="data.path")
    blocks = tokens[: len(tokens) - len(tokens) % BLOCK].reshape(-1, BLOCK)
    is_validation = np.arange(len(blocks)) % VALIDATION_EVERY == 0
    folder.mkdir(parents=True, exist_ok=True)
    for name, shard in (("train", blocks[~is_validation]), ("val", blocks[is_validation])):
        # Beside the folder, because another process may be reading every file in it.
        draft = name_draft(folder)
        with draft.open("wb") as file:
            np.save(file, shard.ravel())
        draft.replace(folder / f"{name}.npy")
