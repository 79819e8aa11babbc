"""Parts that look odd, but have no bug. No check of `workbench.testing` may refuse one."""

import jax
import jax.numpy as jnp
import numpy as np
import optax

import workbench as wb
from workbench.algorithms.aggregators.median import median

# Merge rules


def krum(v, w, *, corrupt=1, min_contributions=4):
    distances = np.square(v[:, None] - v[None]).sum(axis=-1)
    scores = np.sort(distances, axis=1)[:, 1 : len(v) - corrupt - 1].sum(axis=1)
    wb.report_weights(np.arange(len(v)) == scores.argmin())
    return v[scores.argmin()]


def majority_vote(v, w, *, step=0.01):
    return step * np.sign(np.sign(v).sum(axis=0))


def summed(v, w):
    return v.sum(axis=0)


def private_mean(v, w, ctx, *, clip=0.01, noise=10.0):
    """Its noise is far larger than its signal, and shrinks as 1 / rows."""
    factors = clip / np.maximum(np.linalg.norm(v, axis=1), clip)
    return (factors @ v + noise * clip * np.random.default_rng(ctx.key).normal(size=v.shape[1])) / len(v)


def random_row(v, w, ctx):
    row = np.random.default_rng(ctx.key).integers(len(v))
    wb.report_weights(np.arange(len(v)) == row)
    return v[row]


def trusting_the_first(v, w, state):
    """It treats the learners unequally, and remembers that."""
    reference = v[0] if state is None else 0.5 * (state + v[0])
    trust = np.maximum(v @ reference, 0) + 1e-12
    wb.report_weights(trust)
    return trust @ v / trust.sum(), reference


def remembering_the_missing(v, w, state, ctx):
    latest = (state or {}) | dict(zip(ctx.learners.tolist(), v, strict=True))
    return np.mean(list(latest.values()), axis=0), latest


def centered_clipping(v, w, state, *, radius=0.1):
    center = np.zeros_like(v[0]) if state is None else state
    factors = radius / np.maximum(np.linalg.norm(v - center, axis=1), radius)
    wb.report_weights(w * factors)
    center = center + (w * factors) @ (v - center)
    return center, center


def passing_its_state_on(v, w, state, *, min_contributions=3):
    return 0.5 * median(v, w, state)


def counting_in_place(v, w, state={"merges": 0}):  # noqa: B006
    state["merges"] += 1
    return w @ v / state["merges"] ** 0.5


def with_optional_momentum(v, w, state, *, momentum=0.0):
    if not momentum:
        return w @ v
    velocity = w @ v if state is None else momentum * state + w @ v
    return velocity, velocity


def by_tensor_name(v, w, ctx):
    tensors = ctx.unflatten(w @ v)
    return ctx.flatten({name: 0.5 * value if "embed" in name else value for name, value in tensors.items()})


@jax.jit
def compiled_mean(v, w):
    return jnp.einsum("l,ln->n", w, v)


# Codecs


def random_sparse(*, share=0.01, is_unbiased=True):
    def choose(seed, n):
        return np.random.default_rng(seed).choice(n, max(1, int(share * n)), replace=False)

    def encode(v, ctx):
        return ctx.key.tobytes() + v[choose(ctx.key, v.size)].tobytes()

    def decode(data, n):
        v = np.zeros(n, np.float32)
        v[choose(data[:8].view(np.uint32), n)] = data[8:].view(np.float32) / (share if is_unbiased else 1)
        return v

    return encode, decode


def taking_turns(*, turns=4):
    def encode(v, ctx):
        turn = ctx.version % turns
        return np.int32(turn).tobytes() + np.array_split(v, turns)[turn].tobytes()

    def decode(data, n):
        v = np.zeros(n, np.float32)
        np.array_split(v, turns)[data[:4].view(np.int32)[0]][:] = data[4:].view(np.float32)
        return v

    return encode, decode


def fixed_signs(*, step=1.0):
    return (lambda v: np.packbits(v > 0).tobytes()), (lambda data, n: step * (2.0 * np.unpackbits(data, count=n) - 1))


def decode_halves(data, n):
    return data.view(np.float16)


def locally_private(*, noise=1.0):
    def encode(v, ctx):
        return (v + noise * np.random.default_rng(ctx.key).normal(size=v.size)).astype(np.float16).tobytes()

    return encode, decode_halves


def overshooting(*, momentum=0.9):
    def encode(v, state):
        velocity = v if state is None else momentum * state + v
        return (v + momentum * velocity).astype(np.float16).tobytes(), velocity

    return encode, decode_halves


def subtracting_its_error():
    """Error feedback with the other convention of signs."""

    def encode(v, error):
        v = v if error is None else v - error
        size = np.abs(v).mean()
        return size.tobytes() + np.packbits(v > 0).tobytes(), np.where(v > 0, size, -size) - v

    def decode(data, n):
        size = data[:4].view(np.float32)
        return np.where(np.unpackbits(data[4:], count=n), size, -size)

    return encode, decode


# Others


def langevin(theta, delta, ctx, *, learning_rate=0.1, noise=0.1, decay=0.1):
    return (1 - decay) * theta - learning_rate * delta + noise * np.random.default_rng(ctx.key).normal(size=theta.size)


def carrying_what_it_clips(theta, delta, state, *, limit=0.1):
    """Its state is zeros as long as nothing is clipped."""
    wanted = delta if state is None else delta + state
    step = np.clip(wanted, -limit, limit)
    return theta - step, wanted - step


def fresh_only(v, ctx, *, accepts_stale=False):
    assert not ctx.ages.any()
    return v


def following_a_logged_value(ctx):
    return {"outer_learning_rate": 0.7 / (1 + ctx.logged["noise"])}


SOUND_PARTS = {
    "krum": ("merge", krum),
    "majority_vote": ("merge", majority_vote),
    "summed": ("merge", summed),
    "private_mean": ("merge", private_mean),
    "random_row": ("merge", random_row),
    "trusting_the_first": ("merge", trusting_the_first),
    "remembering_the_missing": ("merge", remembering_the_missing),
    "centered_clipping": ("merge", centered_clipping),
    "passing_its_state_on": ("merge", passing_its_state_on),
    "counting_in_place": ("merge", counting_in_place),
    "with_optional_momentum": ("merge", with_optional_momentum),
    "by_tensor_name": ("merge", by_tensor_name),
    "compiled_mean": ("merge", compiled_mean),
    "random_sparse": ("codec", random_sparse),
    "taking_turns": ("codec", taking_turns),
    "fixed_signs": ("codec", fixed_signs),
    "locally_private": ("codec", locally_private),
    "overshooting": ("codec", overshooting),
    "subtracting_its_error": ("codec", subtracting_its_error),
    "update_codec": ("update_codec", random_sparse),
    "langevin": ("outer", langevin),
    "carrying_what_it_clips": ("outer", carrying_what_it_clips),
    "lion": ("outer", optax.lion(0.02)),
    "schedule_free": ("outer", optax.contrib.schedule_free_sgd(1.0)),
    "cosine_decay": ("outer_learning_rate", optax.cosine_decay_schedule(0.7, 600)),
    "linear_decay": ("outer_learning_rate", lambda count, ctx: 0.7 * (1 - ctx.elapsed)),
    "fresh_only": ("correct", fresh_only),
    "following_a_logged_value": ("work", following_a_logged_value),
}
"""The setting and the part, by name."""
