"""The jobs on one learner's arrays, which `workbench.training.learner_arithmetic` puts together.

Each module uses only those before it:

- `fragment_copies` has the records of fragments beside the params.
- `opt_state_check` finds a corrupt opt_state.
- `params` reads and writes the trainer's params as fragments.
- `bases` keeps what the syncer sent last.
- `part_contexts` and `contexts` make the ``ctx`` of a part.
- `publisher` keeps the values that a pull may read.
- `contributions` encodes these for the syncer.
- `decoder` rebuilds the syncer's fragment from differences.
- `folds` takes that fragment into the params.
- `drift` summarises the learner's progress for a trigger.
- `faults` injects numeric faults.
- `whole_state` saves and replaces the state of the others, for a checkpoint or a peer.

Fragments are passed as flat float32 arrays (size,). A fragment's *base* is the syncer's version that was folded last.
A *capture* is a fragment's copy that answers a pull. A *trigger* decides whether a fragment is merged.
A *part* is a codec, a fold or a trigger. Its state from call to call is packed in bytes, which are empty for no state.
"""
