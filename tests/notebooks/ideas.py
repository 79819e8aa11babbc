"""Seven ideas that are not built in, each as the cell that a researcher would write.

A cell ends with its ``settings``. Beside it stands a check that the idea has acted on ``run``, whose `logged` values
and merges are at hand.
"""

GATED_ADAM = """
def gated(v, w, ctx, *, cutoff=4, alpha=0.2):
    gate = (1 + np.cos(np.pi * np.minimum(ctx.ages / cutoff, 1))) / 2 * np.exp(-alpha * ctx.ages)
    wb.log(gate=gate.min())
    return (w * gate) @ v
settings = dict(merge=gated, outer=optax.adam(0.02), max_staleness=8)
"""
MOMENTUM_RESTARTS = """
def restarted(theta, delta, ctx, state=0.0, *, every=3, decay=0.7):
    momentum = decay * state + (1 - decay) * delta
    wb.log(carried=np.linalg.norm(state))
    return theta - 0.9 * momentum, momentum * (ctx.version % every > 0)
settings = dict(outer=restarted)
"""
DOMAINS = """
def domains(seed, learner, n):
    domain = np.arange(16) % 4 if learner < 0 else np.full(16, learner)
    return np.random.default_rng([seed, learner + 1, n]).standard_normal((16, 4), np.float32), np.eye(4)[domain]
def init(key):
    return {"kernel": jax.random.normal(key, (4, 4)), "bias": jax.numpy.zeros(4)}
def loss(params, batch):
    x, in_domain = batch
    losses = (x @ params["kernel"] + params["bias"] - x) ** 2 * in_domain
    return losses.sum(1).mean(), {"by_domain": losses.sum(0) / in_domain.sum(0)}
settings = dict(model=(init, loss), data=domains)
"""
ADAPTIVE_QUORUM = """
def mean(v, w):
    wb.log(noise=w @ np.square(v - w @ v).sum(1) / np.square(w @ v).sum())
    return w @ v
def controller(ctx, *, limit=0.1):
    return {"quorum": 2 if ctx.logged.get("noise", 0) > limit else 1}
settings = dict(merge=mean, work=controller)
"""
NOISE_AND_DRIFT = """
def probe(v, w, ctx):
    mean = w @ v
    wb.log(noise=w @ np.square(v - mean).sum(1) / (mean @ mean))
    wb.log(drift={name: np.linalg.norm(drift) for name, drift in ctx.unflatten(v - mean).items()})
    return mean
settings = dict(merge=probe)
"""
GROWING_INTERVAL = """
def growing(ctx, *, unit=3):
    return ctx.step >= unit * ctx.version * (ctx.version + 1) / 2
settings = dict(trigger=growing)
"""
SPARTA = """
def sparta(local, update, ctx, *, share=0.05):
    is_averaged = np.random.default_rng(ctx.key).random(local.size) < share
    wb.log(averaged=is_averaged.mean())
    return np.where(is_averaged, update, local)
settings = dict(fold=sparta, merge="mean", outer="sgd", outer_learning_rate=1.0)
"""

IDEAS = {
    "gated_adam": (GATED_ADAM, "logged.gate.min() < logged.gate.max() == 1"),
    "momentum_restarts": (MOMENTUM_RESTARTS, "((logged.carried == 0).values == (merges.version % 3 == 1)).all()"),
    "domains": (DOMAINS, "(logged.validation_by_domain[-1] < logged.validation_by_domain.max('row')).sum() == 4"),
    "adaptive_quorum": (ADAPTIVE_QUORUM, "'quorum' in run.tape['settings']['key']"),
    "noise_and_drift": (NOISE_AND_DRIFT, "set(logged.tensor.values) == set(wb.load_weights(run).params)"),
    "growing_interval": (GROWING_INTERVAL, "np.ptp(np.diff(merges.sel(fragment=0)['round'])) > 4"),
    "sparta": (SPARTA, "abs(logged.averaged.mean() - 0.05) < 0.01"),
}
