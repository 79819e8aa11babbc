"""Freeze a release: ``PYTHONPATH=RELEASED PJRT_NPROC=1 python tests/released/freeze.py COMMIT EMPTY_FOLDER``.

It writes the release's public surface and headings to ``tests/released/COMMIT``, with the run ``faults``, from which
they are read. After ``--runs`` name only the runs that show a new rule or format. ``--samples`` adds a sample of each
stored format. Remove EMPTY_FOLDER afterwards, or a stored script would run in it.
"""

import argparse
import json
import linecache
import lzma
import os
import shutil
import tarfile
import tempfile
from copy import replace
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
CUSTOM = """
import jax
import jax.numpy as jnp
import numpy as np
from flax import nnx

from workbench import Model, merge_rule


def bigram(*, width=8):
    def init(key):
        keys = jax.random.split(key, 4)
        layers = [{"w": jax.random.normal(key, (width, width)) / width} for key in keys[:2]]
        head = jax.random.normal(keys[3], (width, 256)) / width
        return {"embed": jax.random.normal(keys[2], (256, width)), "layers": layers, "lm_head": head}

    def loss(params, batch):
        x = params["embed"][batch[:, :-1]]
        for layer in params["layers"]:
            x = x + jnp.tanh(x @ layer["w"])
        log_probs = jax.nn.log_softmax(x @ params["lm_head"])
        return -jnp.mean(jnp.sum(log_probs * jax.nn.one_hot(batch[:, 1:], 256), -1)), {"size": jnp.mean(x**2)}

    return init, loss


def ramps(seed, learner, n):
    return (np.random.default_rng([seed, learner + 1, n]).integers(0, 256, (3, 1)) + np.arange(6)) % 256


def halved(v, w, state):
    return 0.5 * (w @ v), state


@merge_rule
def heaviest(v, w, state):
    return v[w.argmax()]


def lookup(rngs):
    table = nnx.Sequential(nnx.Embed(256, 4, rngs=rngs), nnx.Linear(4, 256, rngs=rngs))
    return Model(table, kinds={"*.kernel": "head"})
"""
STATEFUL = """
import jax
import numpy as np
import optax
from flax import nnx

import workbench as wb


class Stateful(nnx.Module):
    def __init__(self, rngs):
        self.projection = jax.random.normal(rngs.params(), (3, 4))
        self.norm = nnx.BatchNorm(4, momentum=0.9, rngs=rngs)
        self.offset = nnx.Param(jax.numpy.zeros(4))
        self.hidden = nnx.Linear(4, 4, rngs=rngs)
        self.head = nnx.Linear(4, 1, rngs=rngs)

    def __call__(self, x):
        x = jax.nn.tanh(self.hidden(self.norm(x @ self.projection)) + self.offset[...])
        self.offset[...] -= 0.1 * jax.lax.stop_gradient(x.mean((0, 1)))
        return self.head(x)[..., 0]


def stateful(rngs):
    def loss(model, batch):
        errors = (model(batch["x"]) - batch["y"]) ** 2
        return (errors * batch["loss_mask"]).sum() / batch["loss_mask"].sum()

    return Stateful(rngs), loss


def padded(seed, learner, n):
    x = np.random.default_rng([seed, learner + 1, n]).standard_normal((2, 6, 3), np.float32)
    lengths = np.array([[1 + n % 6], [1 + 5 * (n % 2)]])
    return {"x": x, "y": np.sin(x.sum(-1)), "loss_mask": (np.arange(6) < lengths).astype(np.float32)}


def masked_momentum(learning_rate):
    def decayed(params):
        return {name: name == "hidden.kernel" for name in params}

    return optax.chain(
        optax.add_decayed_weights(0.5, mask=decayed),
        optax.scale_by_schedule(optax.linear_schedule(0.1, 1.0, 20)),
        optax.sgd(learning_rate, momentum=0.9),
    )


def logged_mean(v, w, ctx):
    wb.log(elapsed=ctx.elapsed, norms=np.linalg.norm(v, axis=1).mean(keepdims=True))
    return w @ v
"""
BEFORE_THE_TRIAL = """
import jax
import jax.numpy as jnp
import numpy as np
from flax import nnx


class FixedNorm(nnx.Module):
    def __init__(self, rngs):
        self.trunk = nnx.Linear(3, 4, use_bias=False, rngs=rngs)
        self.norm = nnx.BatchNorm(4, momentum=0.9, use_running_average=True, rngs=rngs)
        self.head = nnx.Linear(4, 1, rngs=rngs)
        self.is_ready = False

    def __call__(self, x):
        scale = 1.0 if self.is_ready else 2.0
        self.is_ready = True
        return scale * self.head(jax.nn.tanh(self.norm(self.trunk(x))))[..., 0]


def fixed_norm(rngs):
    def loss(model, batch):
        return jnp.mean((model(batch["x"]) - batch["y"]) ** 2) / batch["level"][0]

    return FixedNorm(rngs), loss


def ready_norm(rngs):
    def loss(model, batch):
        return jnp.mean((model(batch["x"]) - batch["y"]) ** 2)

    model = FixedNorm(rngs)
    model.is_ready = True
    return model, loss


def bare_state():
    def init(key):
        params = {"w": jax.random.normal(key, (3,)), "b": jnp.zeros(1), "gain": jnp.ones(3), "shift": jnp.zeros(3)}
        return {"params": params, "batch_stats": {"mean": jnp.ones(3)}}

    def loss(variables, batch):
        params, mean = variables["params"], variables["batch_stats"]["mean"]
        x = (batch["x"] - mean) * params["gain"] + params["shift"]
        error = jnp.mean((x @ params["w"] + params["b"] - batch["y"]) ** 2)
        return error, {"mean": (mean + batch["x"].mean(0)) / 2}

    return init, loss


def levels(seed, learner, n):
    x = np.random.default_rng([seed, learner + 1, n]).standard_normal((4, 3), np.float32)
    return {"x": x, "y": 5 * np.sin(x.sum(-1)), "level": np.full(4, 1 + n % 3, np.float32)}
"""
BEFORE_EQUAL_PARTS = """
import workbench as wb


def keep_steps(local, update, ctx):
    return update + (local - (ctx.base if ctx.sent is None else ctx.sent))


def by_learner(theta, delta, ctx):
    wb.log(who=ctx.learner)
    return theta - delta / (3 + ctx.learner)
"""
NEGATIVE_LOSS = """
import jax.numpy as jnp
import numpy as np


def gaussian():
    def init(key):
        return {"w": jnp.zeros(4), "log_sigma": jnp.zeros(1)}

    def negative_log_likelihood(params, batch):
        z = (batch["x"] @ params["w"] - batch["y"]) / jnp.exp(params["log_sigma"])
        return jnp.mean(0.5 * z**2 + params["log_sigma"] + 0.919)

    return init, negative_log_likelihood


def noisy_line(seed, learner, n):
    rng = np.random.default_rng([seed, learner + 1, n])
    x = rng.standard_normal((16, 4), np.float32)
    return {"x": x, "y": (0.3 * x.sum(-1) + 0.1 * rng.standard_normal(16)).astype(np.float32)}
"""
RESUMED = (
    "token_budget",
    "custom_model",
    "custom_data",
    "faults",
    "imported_rule",
    "imported_model",
    "published_model",
    "saved_twice",
    "articles",
    "frozen_tensors",
    "update_codec",
    "script",
    "long_rounds",
    "numerics_3",
    "numerics_4",
    "numerics_5",
    "numerics_6",
    "gossip_parts",
    "eval_params",
)
"""Runs that keep their checkpoints."""
FOR_SAMPLES = ("imported_rule", "published_model", "update_codec")
"""Runs from which the samples are made."""
FAULTS = """
fault = [
    { kind = "kill", learner = 1, at_s = 1.0, down_s = 0.5 },
    { kind = "delay", learner = 2, at_s = 0.8, delay_s = 0.15 },
    { kind = "nan", learner = 0, at_s = 1.4, part = "gradient" },
]
"""


def custom_parts(source=CUSTOM, cell=1):
    """Define the custom functions as a notebook cell does, so that the runs name no file of this machine."""
    name = f"<ipython-input-{cell}>"
    namespace = {"__name__": "__main__"}
    linecache.cache[name] = (len(source), None, source.splitlines(keepends=True), name)
    exec(compile(source, name, "exec"), namespace)
    return namespace


def relocatable(config):
    """Name the published model by a relative path, so that the run works wherever the archive is unpacked."""
    model = replace(config.model, pretrained=os.path.relpath(config.model.pretrained))
    return replace(config, model=model)


def train_optax_switch(small):
    """Change the outer optimiser to one whose state has the same form, which revision 17 starts afresh."""
    import workbench as wb
    from workbench.virtual.resume import resume_virtual

    # With a small eps, Adam would magnify the last bits in which machines differ.
    outer = "optax(name='adam', rate=0.01, more='eps=0.01')"
    wb.train_virtual(wb.RunConfig().set(small).set(outer=outer, snapshot_every=4), "optax_switch")
    resume_virtual("optax_switch", 1, settings={"outer.name": "adabelief"})


def train_long_rounds(small):
    """Train with rounds of 1.7 steps, which before revision 18 leave a learner out for good after a stall."""
    import workbench as wb

    config = wb.RunConfig().set(small).set(rounds=24, snapshot_every=8)
    config = config.set({"virtual.jitter": 0.0, "virtual.merge_s": 0.17})
    wb.train_virtual(config, "long_rounds", faults=[{"kind": "stall", "learner": 1, "at_s": 0.5, "for_s": 0.25}])


def train_numerics_3(small):
    """Train a custom model with what is particular to ``model.numerics=3``.

    A param that the forward pass writes is not kept, and a random constant has a fixed key. Micro-batches of unequal
    token counts weigh the same. The optimiser sees flat names, and its schedule counts its own steps.
    The merge rule adds the records that are new in rule revision 20: its progress, and its logged values.
    """
    import workbench as wb
    from workbench.config import load

    parts = custom_parts(STATEFUL, cell=2)
    settings = {key: value for key, value in small.items() if not key.startswith("model.")}
    settings |= {"learners": 2, "quorum": 1, "seed": 1, "snapshot_every": 4, "eval_batches": 3, "inner.accumulation": 2}
    config = load(**settings, model=parts["stateful"], data=parts["padded"], merge=parts["logged_mean"])
    config = config.set({"inner.optimizer": parts["masked_momentum"]})
    assert config.model.numerics == 3
    wb.train_virtual(config, "numerics_3", faults=[{"kind": "kill", "learner": 1, "at_merge": 5, "down_s": 0.1}])


def train_gossip_parts(small):
    """Train with a fold whose steps do not count, and an outer optimiser without its learner, as before revision 22."""
    import workbench as wb

    parts = custom_parts(BEFORE_EQUAL_PARTS, cell=3)
    config = wb.RunConfig().set(small).set(method="noloco").set(rounds=12, snapshot_every=4, overlap=1, lead=1)
    wb.train_virtual(config.set(fold=parts["keep_steps"], outer=parts["by_learner"]), "gossip_parts")


def train_token_budget(small):
    """End at a budget without a last round, with a schedule that changes of settings move, as before revision 23."""
    import workbench as wb

    config = wb.RunConfig().set(small).set({"inner.schedule_by": "tokens", "virtual.slow": (1, 3)}, snapshot_every=4)
    step_tokens = config.learners * config.inner.batch * config.model.context
    wb.train_virtual(config.ending_at(tokens=14 * step_tokens), "token_budget")


def train_measured_budget(small):
    """End at a budget with last rounds, and with a schedule that follows the tokens spent, as from revision 23 on."""
    import workbench as wb

    config = wb.RunConfig().set(small).set({"virtual.slow": (1, 3)}, quorum=1)
    step_tokens = config.learners * config.inner.batch * config.model.context
    kill = {"kind": "kill", "learner": 0, "at_merge": 3, "down_s": 0.2}
    wb.train_virtual(config.ending_at(tokens=14 * step_tokens), "measured_budget", faults=[kill])


def train_waiting_donor(small):
    """Restart a learner whose peer waits for it with a fold that is not due; before revision 24 it gets no state."""
    import workbench as wb

    config = wb.RunConfig().set(small).set(learners=2, quorum=2, lead=0, fold_at="due", state_limit_s=1.0)
    kill = {"kind": "kill", "learner": 1, "at_merge": 4, "down_s": 0.2}
    wb.train_virtual(config.set(period=4, fragments=2, overlap=3), "waiting_donor", faults=[kill])


def train_negative_loss(small):
    """Train a likelihood with a budget of tokens; before revision 25 its first loss below 0 ends the run."""
    import workbench as wb
    from workbench.config import load

    parts = custom_parts(NEGATIVE_LOSS, cell=5)
    settings = {key: value for key, value in small.items() if not key.startswith("model.")}
    settings |= {"learners": 2, "quorum": 1, "eval_every": 4, "inner.rate": 0.05, "inner.warmup": 5}
    config = load(**settings, model=parts["gaussian"], data=parts["noisy_line"])
    wb.train_virtual(config.ending_at(tokens=6400), "negative_loss")


def train_gated_merges(small):
    """Take the median while contributions are refused; before revision 28 it is taken of fewer than it needs."""
    import workbench as wb

    config = wb.RunConfig().set(small).set(merge="median", quorum=3)
    wb.train_virtual(config, "gated_merges", faults=[{"kind": "nan", "learner": 0, "at_merge": 3, "count": 2}])


def train_direct_state(small):
    """Fetch a killed learner's state from a peer, while UPDATEs wait for their fold, as from revision 31 on."""
    import workbench as wb

    config = wb.RunConfig().set(small).set(peer_listen="auto", fold_at="due", lead=1)
    wb.train_virtual(config, "direct_state", faults=[{"kind": "kill", "learner": 1, "at_merge": 3, "down_s": 0.1}])


def train_custom_model(small, out, model, numerics, **changes):
    """Train a custom model in which ``model.numerics`` 4, 5 and 6 differ.

    With 4, a finished optimiser is clipped. In ``fixed_norm`` a fixed BatchNorm trains, a flag is forgotten at every
    step, and a scalar divisor weights the micro-batches. ``bare_state`` loses the state that its loss returns.
    With 5 that state is kept, and the BatchNorm of ``ready_norm`` stays fixed. With 6 it bypasses a lossy codec.
    """
    import optax

    import workbench as wb
    from workbench.config import load

    parts = custom_parts(BEFORE_THE_TRIAL, cell=4)
    settings = {key: value for key, value in small.items() if not key.startswith("model.")}
    settings |= {"learners": 2, "quorum": 1, "snapshot_every": 4, "eval_batches": 3, "inner.accumulation": 2}
    config = load(**settings, model=parts[model], data=parts["levels"])
    config = config.set({"inner.optimizer": optax.sgd(0.02, momentum=0.9)}, **changes)
    assert config.model.numerics == numerics
    wb.train_virtual(config, out, faults=[{"kind": "kill", "learner": 1, "at_merge": 5, "down_s": 0.1}])


SCENARIOS = {
    "optax_switch": train_optax_switch,
    "long_rounds": train_long_rounds,
    "numerics_3": train_numerics_3,
    "gossip_parts": train_gossip_parts,
    "token_budget": train_token_budget,
    "measured_budget": train_measured_budget,
    "waiting_donor": train_waiting_donor,
    "negative_loss": train_negative_loss,
    "gated_merges": train_gated_merges,
    "direct_state": train_direct_state,
    "numerics_4": partial(train_custom_model, out="numerics_4", model="fixed_norm", numerics=4),
    "bare_state": partial(train_custom_model, out="bare_state", model="bare_state", numerics=4),
    "numerics_5": partial(train_custom_model, out="numerics_5", model="ready_norm", numerics=5),
    "kept_state": partial(train_custom_model, out="kept_state", model="bare_state", numerics=5),
    "numerics_6": partial(train_custom_model, out="numerics_6", model="bare_state", numerics=6, codec="int4"),
}
"""Runs that need more than a configuration."""


def train_runs(small, names):
    """Train ``faults`` and the named runs in the working folder; return the names of all."""
    import corpora

    import workbench as wb
    from workbench.config import load
    from workbench.config.methods import METHODS

    Path("counting.bin").write_bytes(bytes(n % 256 for n in range(4096)))
    Path("faults.toml").write_text(FAULTS, encoding="utf-8")
    corpora.write_inputs()
    parts = custom_parts()
    small = {**small, "rounds": 12, "data.files": "all"}
    images = {key: value for key, value in small.items() if not key.startswith(("data.", "model.context"))}
    custom = {**small, "model": parts["bigram"], "snapshot_every": 4}
    sizes = ("model.layers", "model.width", "model.heads", "model.kv_heads", "model.mlp")
    text = {**small, "data.files": "text", "snapshot_every": 4}
    published = {key: value for key, value in text.items() if key not in sizes}
    published |= {"model.pretrained": "inputs/llama", "data.path": "inputs/documents.jsonl"}
    configs = {name: load(**small).set(method=name) for name in METHODS} | {
        "custom_model": load(**custom, fragmentation="strided", inner={"optimizer": "muon"}),
        "custom_data": load(**custom, data=parts["ramps"], data_shared="validation", inner={"accumulation": 2}),
        "custom_rule": load(**small, merge=parts["halved"], outer="optax(name='muon')", weights="discounted"),
        "moe": load(**{**small, "fragments": 4}, model="moe", inner={"accumulation": 2}),
        "vit": load(**images, model="vit"),
        "imported_rule": load(**small, merge=parts["heaviest"], snapshot_every=4),
        "imported_model": load(**{**custom, "model": parts["lookup"]}),
        "published_model": relocatable(load(**published)),
        "saved_twice": relocatable(load(**{**published, "data.path": "inputs/saved-twice"})),
        "articles": load(**{**text, "data.path": "inputs/articles"}),
        "frozen_tensors": load(**small, snapshot_every=4).set({"model.frozen": "embedding,*.mlp.*"}),
        "update_codec": load(**small, snapshot_every=4, update_codec="int4"),
        "eval_params": load(**small, snapshot_every=4, outer="optax(name='schedule_free_sgd', rate=0.5)"),
    }
    for name in names:
        if name in SCENARIOS:
            SCENARIOS[name](small)
        else:
            wb.train_virtual(configs[name], name)
    faulty = load(**small).set(rounds=24, quorum=1, codec="int4", fold="delay_corrected", snapshot_every=8)
    wb.train_virtual(faulty, "faults", faults="faults.toml")
    for run in names:
        if run not in RESUMED:
            shutil.rmtree(Path(run, "snapshots"), ignore_errors=True)
    return [*names, "faults"]


def write_export_and_mirror(small):
    import workbench as wb
    from workbench.config import load

    small = {**small, "rounds": 12, "data.files": "all"}
    wb.export("published_model", "safetensors", "exported.safetensors")
    with wb.launch(load(**small).set(learners=2), "mirrored", mirror="mirror") as run:
        run.wait()
    shutil.rmtree("mirrored")


def import_paths(surface):
    """Return the arguments of each name that the manual, the notebooks, the apps and stored code import.

    Other modules and names are private, and are not frozen.
    """
    import imports

    import workbench as wb

    pairs = imports.documented_imports(Path(wb.__file__).parents[1]) | imports.stored_imports(".")
    return {"imported": {f"{module}:{name}": surface.arguments_at(module, name) for module, name in pairs}}


def public_surface(surface):
    import workbench as wb

    return {
        "names": surface.names(wb.open_tape("faults")),
        "verbs": {verb: surface.flags(verb) for verb in surface.verbs()},
        "settings": surface.settings_of(wb.RunConfig()),
        "presets": {name: surface.settings_of(config) for name, config in wb.presets().items()},
        "tape": surface.schema(wb.open_tape("faults")),
        "summary": surface.shape(wb.open_tape("faults").wb.summary()),
    }


def freeze(commit, folder, names, with_samples):
    import headings
    import make_runs
    import samples
    import surface

    import workbench as wb

    os.chdir(folder)
    os.environ["XDG_CACHE_HOME"] = str(folder / "cache")
    if with_samples:
        runs = train_runs(make_runs.SMALL, sorted({*names, *FOR_SAMPLES}))
        write_export_and_mirror(make_runs.SMALL)
        runs += samples.write(make_runs.SMALL)
    else:
        runs = train_runs(make_runs.SMALL, names)
    for path in Path("cache/workbench").iterdir():
        if path.name != "data":  # the token cache has a format; compiled programs are for one machine
            shutil.rmtree(path)
    (HERE / commit).mkdir(exist_ok=True)
    with tarfile.open(HERE / commit / "runs.tar.xz", "w:xz", preset=9) as archive:
        for path in sorted(Path().iterdir()):
            archive.add(path)
    with tempfile.TemporaryDirectory() as scratch:
        what_if = make_runs.ask("what-if", "faults", "--set", "merge=mean", "--out", f"{scratch}/answer")
    frozen = {
        "version": wb.__version__,
        "surface": public_surface(surface),
        "headings": {group: read() for group, read in headings.readers(surface.run_json).items()},
        "imports": import_paths(surface),
        "replay": {run: make_runs.ask("replay", run, "--trust") for run in runs},
        "inspect": surface.shape(make_runs.ask("inspect", "faults")),
        "what-if": surface.shape(what_if),
    }
    if with_samples:
        frozen["samples"] = {name: read() for name, read in samples.READERS.items()}
    (HERE / commit / "frozen.json.xz").write_bytes(lzma.compress(json.dumps(frozen, sort_keys=True).encode()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--runs", nargs="*", default=[], metavar="NAME")
    parser.add_argument("--samples", action="store_true")
    arguments = parser.parse_args()
    freeze(arguments.commit, arguments.folder.resolve(), arguments.runs, arguments.samples)
