"""A codec that declares ``ctx`` sees shaped tensors and a seeded key, and its run replays."""

from pathlib import Path

import numpy as np

from tests.replay.runs import config_of, live, replayed
from workbench.algorithms.part_loading import load_parts
from workbench.protocol.records import Kind


def random_row():
    """One random row of each tensor."""

    def encode(v, state, ctx):
        tensors = [np.atleast_2d(tensor) for tensor in ctx.unflatten(v).values()]
        draw = np.random.default_rng(ctx.key).integers(1 << 20)
        return np.concatenate([[draw], *(rows[draw % len(rows)] for rows in tensors)], dtype=np.float32).tobytes()

    def decode(data, n, ctx):
        v = np.zeros(n, np.float32)
        sent = data.view(np.float32)
        at = 1
        for rows in map(np.atleast_2d, ctx.unflatten(v).values()):
            rows[int(sent[0]) % len(rows)] = sent[at : at + rows.shape[1]]
            at += rows.shape[1]
        return v

    return encode, decode


def test_a_codec_sees_the_tensors_of_its_fragment_and_replays(corpus_path: Path) -> None:
    config = config_of(corpus_path, rounds=8, codec=random_row)
    load_parts({"codec": config.codec})
    run = live(config)
    captured = [r for r in run.records if r.kind == Kind.FRAGMENT_CAPTURED]
    assert len(captured) >= 16
    for record in captured:
        shapes = run.program.fragmentation.layout(record.fragment).shapes
        assert record.detail["bytes"] == 4 * (1 + sum(shape[-1] for shape in shapes)) + 1
    assert replayed(run).bit_exact
