"""Record how a release read `misread_inputs`: ``PYTHONPATH=RELEASED python record_release.py EMPTY_FOLDER > FILE``.

It trains a run on each, which stays in the folder, and prints its configuration and its data manifest.
"""

import json
import os
import sys
from pathlib import Path

RUNS = {
    "saved-twice": "data=saved-twice data.tokenizer=model",
    "articles": "data=articles data.tokenizer=model",
    "no-bos": "data=documents.jsonl model=model",
    "wide": "data=wide.npy data.format=uint16 data.tokenizer=model",
}


def record(folder):
    from corpora import write
    from word_corpora import SIZES, TINY, misread_inputs

    import workbench as wb

    os.chdir(write(folder, misread_inputs()))
    runs = {}
    for name, settings in RUNS.items():
        attrs = wb.train_virtual(out=f"runs/{name}", sets=[TINY, SIZES, *settings.split()]).tape.attrs
        runs[name] = {"config": attrs["config"].replace(str(folder), "FOLDER"), "manifest": attrs["data_manifest"]}
    return runs


if __name__ == "__main__":
    print(json.dumps(record(Path(sys.argv[1]).resolve())))
