"""Decoupled DiLoCo (arXiv 2604.21428, Algorithms 1 and 2) on one page, in numpy.

Learners and the syncer run at their own pace, so the weights depend on who was where when. `train` takes that as a
list of events, and computes everything else. Given the events of a tape, it returns the weights of the method
``decoupled_paper``; tests/virtual/test_paper_on_one_page.py reads them from a tape and compares.

The paper's H, K and tau act only through the events. A fragment is due once in H steps. Its round waits for a quorum
of K learners and a grace window, while they train on, so its result reaches them about tau steps after the pull.

Two choices are not the paper's: a slow learner's learning rate schedule jumps to the syncer's step, and a restarted
learner takes only its opt_state from a peer.

Params are a dict of arrays by name, and a fragment is a list of names. No array is changed in place.
"""

import numpy as np


def balance_fragments(params, num_fragments):
    """Return fragments of about equal size: the largest tensor left goes into the smallest fragment."""
    fragments = [[] for _ in range(num_fragments)]
    for name in sorted(params, key=lambda name: (-params[name].size, name)):
        smallest = min(fragments, key=lambda names: sum(params[other].size for other in names))
        smallest.append(name)
    return fragments


def normalize(x):
    norm = np.linalg.norm(x)
    return x / norm if norm > 0 else x


def radial_directional_average(outer_grads, weights):
    """Return the mean direction of the learners' outer gradients of one tensor, at their mean norm."""
    norm = np.average([np.linalg.norm(v) for v in outer_grads], weights=weights)
    direction = np.average([normalize(v) for v in outer_grads], axis=0, weights=weights)
    return norm * normalize(direction)


class Learner:
    """Algorithm 1: make inner steps, and take in the syncer's fragments between them. It never waits for a merge."""

    def __init__(self, params, opt_state, fragments):
        self.params = dict(params)
        self.opt_state = opt_state
        self.fragments = fragments
        self.global_step = 0
        self.steps = np.zeros(len(fragments))  # for each fragment, since it was last received
        self.tokens = np.zeros(len(fragments))

    def step(self, inner_step, batch, num_tokens):
        self.params, self.opt_state = inner_step(self.params, self.opt_state, batch, self.global_step)
        self.global_step += 1
        self.steps += 1
        self.tokens += num_tokens

    def contribute(self, p):
        """Return fragment p and its weight: the quantity of its tokens times their quality, the tokens per step."""
        weight = self.tokens[p] * (self.tokens[p] / self.steps[p])
        return {name: self.params[name] for name in self.fragments[p]}, weight

    def fold(self, p, t, global_params):
        """Overwrite fragment p with the result of round t. The opt_state stays."""
        self.params = self.params | {name: global_params[name] for name in self.fragments[p]}
        self.steps[p] = 0
        self.tokens[p] = 0
        self.global_step = max(self.global_step, t)  # a slow learner's schedule keeps up with the others


class Syncer:
    """Algorithm 2: merge one fragment from the learners that were ready, and make a step with Nesterov momentum."""

    def __init__(self, params, learning_rate, momentum):
        self.params = dict(params)
        self.velocity = dict.fromkeys(params, 0.0)
        self.learning_rate = learning_rate
        self.momentum = momentum

    def merge(self, contributions):
        fragments, weights = zip(*contributions, strict=True)
        for name in fragments[0]:
            outer_grads = [self.params[name] - fragment[name] for fragment in fragments]
            if "embedding" in name:  # the learners' outer gradients of an embedding are not nearly orthogonal
                delta = np.average(outer_grads, axis=0, weights=weights)
            else:
                delta = radial_directional_average(outer_grads, weights)
            self.velocity[name] = self.momentum * self.velocity[name] + delta
            self.params[name] = self.params[name] - self.learning_rate * (delta + self.momentum * self.velocity[name])


def train(events, params, opt_state, inner_step, batches, num_fragments, outer_learning_rate, outer_momentum):
    """Return the global params after ``events``, in which m is a learner, p a fragment and t a round.

    ``params`` and ``opt_state`` are the initial ones. ``inner_step(params, opt_state, batch, global_step)`` returns the
    next ones; the paper uses AdamW. ``batches[m]`` yields the batches of learner m, each with its number of tokens.
    """
    fragments = balance_fragments(params, num_fragments)
    syncer = Syncer(params, outer_learning_rate, outer_momentum)
    learners = {}
    pulled = {}  # messages on their way to the syncer
    merged = {0: params}  # to the learners
    donated = {}  # and from a peer to a learner that has restarted

    for event in events:
        match event:
            case ("start", m):  # also after a crash, which loses all but its place in the data
                learners[m] = Learner(params, opt_state, fragments)
            case ("step", m):
                learners[m].step(inner_step, *next(batches[m]))
            case ("pull", m, p, t):
                pulled[m, t] = learners[m].contribute(p)
            case ("merge", t, ready):  # the quorum, and whoever arrived within the grace window
                syncer.merge([pulled[m, t] for m in ready])
                merged[t] = dict(syncer.params)
            case ("fold", m, p, t):  # every learner gets it, merged or not
                learners[m].fold(p, t, merged[t])
            case ("donate", peer, m):
                donated[peer, m] = learners[peer].opt_state
            case ("recover", m, peer):  # its params come from the syncer, by a fold of each fragment
                learners[m].opt_state = donated[peer, m]
            case _:
                raise ValueError(f"unknown event {event}")
    return syncer.params
