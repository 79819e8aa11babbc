"""Forms for every kind of fault with its numbers, and for a storm of random ones."""

from collections.abc import Callable, Sequence
from typing import Any

import panel as pn

from workbench.config.keys import quote_value
from workbench.dashboard.components import style
from workbench.dashboard.components.fields import Fields, beside_field, text_of
from workbench.dashboard.components.widgets import Dial
from workbench.dashboard.live import commands
from workbench.dashboard.live.commands import ControlCommand
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
from workbench.errors import ConfigError
from workbench.faults.chaos import RATE_MAX
from workbench.faults.chaos import STORM_KINDS as STORMY
from workbench.faults.kinds import FAULT_KINDS, FAULTS, PARTS, SEED, SYNCER_KINDS
from workbench.views.markup import html


class StormForm:
    """Form for the storm of random faults.

    watcher: all tabs share its storm, which continues when this page is closed
    """

    def __init__(self, watcher: RunWatcher, session: Session) -> None:
        self._watcher = watcher
        self._session = session
        storm = watcher.storm_thread.storm
        stops = [str(rate) for rate in range(RATE_MAX + 1)]
        self._rate = Dial(label="faults per minute", stops=stops, styles={"max-width": "720px"})
        self._rate.on_message = self._dialled
        self._kinds: Any = pn.widgets.CheckBoxGroup(
            label="kinds",
            options=list(STORMY),
            value=list(storm.kinds),
            inline=True,
            margin=4,
            stylesheets=[style.WIDGET_SHEET],
        )
        self._kinds.param.watch(lambda _: self._turn(int(storm.rate)), "value")  # the dial lags by a tick
        self.update()

    def panel(self) -> Any:
        return pn.Column(self._rate, self._kinds, sizing_mode="stretch_width")

    def update(self) -> None:
        storm_thread = self._watcher.storm_thread
        rate = int(storm_thread.storm.rate)
        state = f"On, {rate} per minute" if rate else "Off"

        counts = f"{storm_thread.injected:,} injected"
        if storm_thread.missed:
            counts += f", {storm_thread.missed:,} had no target"

        hint = f"{state}; {counts}. They are recorded like any other fault."
        self._rate.param.update(text=str(rate), at=rate, hint=hint)

    def _dialled(self, message: dict[str, Any]) -> None:
        text = str(message.get("text", ""))
        is_rate = text.isdecimal() and int(text[:9]) <= RATE_MAX
        self._rate.problem = "" if is_rate else f"allowed: 0 to {RATE_MAX}"
        if is_rate and message.get("end"):
            self._turn(int(text))

    def _turn(self, rate: int) -> None:
        if self._session.may_control:
            self._watcher.storm_thread.set_rate(float(rate), tuple(self._kinds.value))


OF_FIELDS: dict[str, dict[str, Any]] = {
    "persistent": {"choices": ["false", "true"]},
    "part": {"choices": list(PARTS)},
    SEED.key: {"hint": "drawn"},
}
KINDS = tuple(kind for kind in FAULT_KINDS if kind != "late")
"""Kinds of fault in the form. ``late`` is missing: a running learner cannot start late."""


KIND_NAMES = {"loss": "packet loss", "cut": "partition", "cut_up": "partition, up", "cut_down": "partition, down"}


class FaultForm:
    """Form for a fault of any kind.

    learners: possible targets of a fault
    aimed: called with the chosen learner
    at_s: time at which a planned fault is injected; "" in a form that injects its faults now
    """

    def __init__(
        self,
        learners: Sequence[int],
        send: Callable[[ControlCommand], None],
        aimed: Callable[[int], None] = lambda _: None,
        at_s: str = "",
    ) -> None:
        self._send = send
        self._learners = tuple(learners)
        self._aimed = aimed
        self._kind = "kill"
        self._target = min(learners, default=-1)
        self._off = ""
        self._texts = dict[str, str]()
        self.at_s = at_s
        self._is_planned = bool(at_s)
        self._meaning = style.pane("")
        self.fields = Fields(action="add" if at_s else "inject")
        self.fields.on_message = self.on_message
        self._show()

    def panel(self) -> Any:
        return pn.Column(self.fields, self._meaning, sizing_mode="stretch_width")

    def choose(self, learner: int, off: str = "") -> None:
        """Select another learner; ``off`` is the reason that faults cannot act on it, if there is one."""
        if (learner, off) != (self._target, self._off):
            self._target = learner
            self._off = off
            self._show()

    def offer(self, learners: Sequence[int], off: str = "") -> None:
        """Offer these targets; the selected one stays, even if it has left."""
        if (tuple(learners), off) != (self._learners, self._off):
            self._learners = tuple(learners)
            self._off = off
            self._show()

    def _show(self) -> None:
        is_syncer = self._kind in SYNCER_KINDS
        learners = sorted({*self._learners, self._target})
        targets = ["syncer"] if is_syncer else [f"L{m}" for m in learners]
        self._texts = {key: self._texts.get(key, text) for key, text in usual_numbers(self._kind).items()}
        fields: list[dict[str, Any]] = [
            {"key": "fault", "choices": list(KINDS), "names": KIND_NAMES},
            {"key": "of", "choices": targets},
        ]
        fields += [{"key": "at_s", "hint": "s"}] if self._is_planned else []
        fields += [{"key": key, **OF_FIELDS.get(key, {})} for key in self._texts]
        values = {"fault": self._kind, "of": "syncer" if is_syncer else f"L{self._target}", "at_s": self.at_s}
        self.fields.param.update(values=values | self._texts, fields=fields, problems=self._why())
        meaning = FAULT_KINDS[self._kind].replace("`", "")
        self._meaning.object = html(t'<p class="quiet">{meaning}</p>')

    def _why(self) -> dict[str, str]:
        """Return the reason that faults cannot act on the selected learner, by field."""
        return {"of": self._off} if self._off and self._kind not in SYNCER_KINDS else {}

    def on_message(self, message: dict[str, Any]) -> None:
        texts = {key: str(text) for key, text in dict(message.get("values", {})).items()}
        kind = texts.pop("fault", self._kind)
        target = texts.pop("of", "")
        self.at_s = texts.pop("at_s", self.at_s)
        self._texts = texts
        learner = int(target[1:]) if target[1:].isdecimal() else self._target
        if kind != self._kind and kind in KINDS:
            self._kind = kind
            self._show()
            return
        if learner != self._target:
            self._target = learner
            self._aimed(learner)
        try:
            asked = self.asked()
        except ConfigError as error:
            self.refuse(error)
            return
        self.fields.problems = self._why()
        if message.get("go") and not self._why():
            self._send(asked)

    def asked(self) -> ControlCommand:
        """Return the fault in the fields. Raises ConfigError: a text is not a number, or one is out of range."""
        values = {key: number_of(key, text) for key, text in self._texts.items() if text.strip()}
        return commands.fault(self._kind, -1 if self._kind in SYNCER_KINDS else self._target, **values)

    def refuse(self, error: ConfigError) -> None:
        """Show an error at the field that it names."""
        has_field = error.key in (*self._texts, "at_s")
        self.fields.problems = {error.key: beside_field(error)} if has_field else {"fault": str(error)}


def usual_numbers(kind: str) -> dict[str, str]:
    """Return the usual values of a kind's own keys as texts; "" for random ones."""
    return {
        parameter.key: "" if parameter == SEED else text_of(parameter.usual) for parameter in FAULTS[kind].parameters
    }


def number_of(key: str, text: str) -> float | int | bool | str:
    """Read a field. Raises ConfigError: it is not a number."""
    if key == "persistent":
        return text == "true"
    if key == "part":
        return text
    try:
        return int(text) if key in ("count", "seed") else float(text)
    except ValueError:
        raise ConfigError(f"{key} = {quote_value(text)}; allowed: a number", key=key) from None
