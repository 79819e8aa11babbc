"""A learner's contributions, from their capture until the syncer has merged or refused them."""

from collections.abc import Container, Iterable, Sequence

import numpy as np

from workbench.algorithms.codecs import CODECS, EncodedContribution, encode_contribution
from workbench.algorithms.corruption import Corruption, corrupt_payload, corrupt_values
from workbench.algorithms.digest import digest
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.sound_values import is_sound
from workbench.config import RunConfig
from workbench.config.requirements import ALL_GATHER, WHOLE
from workbench.training.checkpoints.states import TAKEN
from workbench.training.learner.bases import FragmentBases
from workbench.training.learner.contexts import PartContexts
from workbench.training.learner.fragment_copies import CapturedPayload
from workbench.training.learner.publisher import FragmentPublisher


class ContributionEncoder:
    """Encoder of published fragments, which keeps each capture and the codec's state.

    Other threads may call `capture`, `forget` and `collect_sent_payloads` at any moment, the rest only between steps.
    """

    def __init__(
        self,
        config: RunConfig,
        bases: FragmentBases,
        publisher: FragmentPublisher,
        contexts: PartContexts,
        statistic_spans: Sequence[Sequence[slice]],
    ) -> None:
        self._config = config
        self._bases = bases
        self._publisher = publisher
        self._contexts = contexts
        self._statistic_spans = statistic_spans  # by fragment
        self._sends_gradient = config.inner.payload == "gradient"

        # By fragment, then by local step
        fragments = range(config.fragments)
        self._captured: list[dict[int, np.ndarray]] = [{} for _ in fragments]
        self._sent_payloads: list[dict[int, CapturedPayload]] = [{} for _ in fragments]  # only under an all-gather
        # The codec's state after each capture, and under the key TAKEN after the last merged one.
        self._codec_states: list[dict[int, bytes]] = [{} for _ in fragments]

    def capture(
        self,
        fragment: int,
        local_step: int,
        codec: str,
        poison: Corruption | None = None,
        time_s: float | None = None,
        elapsed: float | None = None,
    ) -> CapturedPayload:
        """Encode a fragment for the syncer, and keep its values until `forget`, for a fold that keeps later progress.

        Parameters
        ----------
        fragment, local_step
            The fragment, and the step after which it was published or kept by `FragmentPublisher.keep_due`.
        codec
            The codec as a setting names it, such as ``f32`` or ``topk(share=0.1)``.
        poison
            A fault that corrupts what is sent, but neither the kept values nor the codec's state.
        time_s, elapsed
            The run's time [s] and the spent share of its budget, for a custom codec.

        Raises
        ------
        LookupError
            If the fragment is not kept as of that step, or the codec needs a base and there is none.
        RuleFailed
            If a custom codec raises, or returns anything but bytes of an allowed length.
        """
        values = self._publisher.read(fragment, local_step)
        self._captured[fragment][local_step] = values

        codec_state = self._codec_states[fragment].get(TAKEN, b"")  # as the last merged contribution left it
        base = self._bases.values[fragment]
        if self._sends_gradient:  # a gradient is sent as its difference to zero
            base = np.zeros_like(values)
        statistic_spans = self._statistic_spans[fragment]
        ctx = None
        if codec not in CODECS:  # the compiled codecs take no context
            base_version = self._bases.versions[fragment]
            ctx = self._contexts.make_for_codec(fragment, local_step, base_version, time_s, elapsed)

        with LogCollector() as collector:
            if codec == "f32":  # no further copy, since nobody writes these values
                encoded = EncodedContribution(values)
            else:
                encoded = encode_contribution(fragment, values, base, codec, codec_state, ctx, statistic_spans)
        self._codec_states[fragment][local_step] = encoded.memory  # the codec's next state, such as error feedback

        if poison is None:
            payload = encoded.payload
        else:  # depending on its kind, the fault acts before or after the codec
            corrupted = corrupt_values(values, base, poison)
            encoded = encode_contribution(fragment, corrupted, base, codec, codec_state, ctx, statistic_spans)
            del corrupted  # as large as the fragment
            payload = corrupt_payload(encoded.payload, poison)

        captured = CapturedPayload(
            payload=payload,
            digest=digest(encoded.payload),
            nbytes=payload.nbytes,
            sound=is_sound(values),
            error=encoded.error,
            logged=tuple(collector.entries),
        )
        if self._config.topology == ALL_GATHER and codec != WHOLE:  # the UPDATE will bring only those of the others
            self._sent_payloads[fragment][local_step] = captured
        return captured

    def forget(self, fragment: int, local_step: int, taken: bool = False) -> None:
        """Drop what `capture` has kept, if anything.

        Parameters
        ----------
        fragment, local_step
            The arguments of that capture.
        taken
            Whether the syncer has merged it. Only then does the codec go on from the state that this capture left.
        """
        self._captured[fragment].pop(local_step, None)
        self._sent_payloads[fragment].pop(local_step, None)
        codec_state = self._codec_states[fragment].pop(local_step, None)
        if taken and codec_state is not None:
            self._codec_states[fragment][TAKEN] = codec_state

    def get_captured(self, fragment: int, local_step: int) -> np.ndarray:
        """Return the values (size,) that `capture` has kept of a fragment after a local step."""
        values = self._captured[fragment].get(local_step)
        if values is None:
            raise LookupError(
                f"no copy of fragment {fragment} captured after local step {local_step} is kept; kept are those of "
                f"steps {sorted(self._captured[fragment])}; release copies only when their contribution is settled"
            )
        return values

    def collect_sent_payloads(self, fragment: int) -> dict[int, np.ndarray]:
        """Return the payloads of a fragment's captures by their digests. They are kept only under an all-gather."""
        sent_payloads = self._sent_payloads[fragment].copy()  # another thread may capture meanwhile
        return {sent.digest: sent.payload for sent in sent_payloads.values()}

    def drop_captures(self, fragment: int) -> None:
        self._captured[fragment].clear()
        self._sent_payloads[fragment].clear()

    def drop_codec_states(self, fragment: int) -> None:
        self._codec_states[fragment].clear()

    def hold_captures(self, captured: Iterable[tuple[int, int]]) -> dict[tuple[int, int], np.ndarray]:
        """Return references to the values (size,) of each (fragment, local step); `LookupError` if one is not kept."""
        return {(fragment, step): self._captured[fragment][step] for fragment, step in captured}

    def hold_codec_states(self, captured: Container[tuple[int, int]]) -> dict[tuple[int, int], bytes]:
        """Return the codec's state after each of these (fragment, local step), and those of (fragment, `TAKEN`)."""
        codec_states = {}
        for fragment, states_by_step in enumerate(self._codec_states):
            for step, codec_state in states_by_step.items():
                if step == TAKEN or (fragment, step) in captured:
                    codec_states[fragment, step] = codec_state
        return codec_states

    def restore_capture(self, fragment: int, local_step: int, values: np.ndarray) -> None:
        """Take back one entry of `hold_captures`, without a copy."""
        self._captured[fragment][local_step] = values

    def restore_codec_state(self, fragment: int, local_step: int, codec_state: bytes) -> None:
        """Take back one entry of `hold_codec_states`."""
        self._codec_states[fragment][local_step] = codec_state
