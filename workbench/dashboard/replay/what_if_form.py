"""Form "what if": change something from the cursor or the start on; the effect of each value joins the list."""

import os
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from workbench.analysis.tables import tables_of
from workbench.config.keys import CHOICES, as_typed, parse, split_values
from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import Timer
from workbench.dashboard.components.fields import Fields, assignments, text_of
from workbench.dashboard.jobs import WhatIfJob, WhatIfRequest, page_words
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.session import Session
from workbench.dashboard.urls import COMPARE
from workbench.effects.findings import ProposedChange
from workbench.errors import ConfigError
from workbench.faults.joint_process import count_members
from workbench.protocol.records import learner_of
from workbench.tape.causality.state_at import index_tape_states
from workbench.views.markup import data_table, html, table_cell

KEYS = (
    "quorum",
    "grace",
    "grace_s",
    "grace_gamma",
    "eligibility",
    "merge",
    "weights",
    "outer",
    "outer_learning_rate",
    "outer_momentum",
    "fold",
    "fold_alpha",
    "inner.learning_rate",
    "inner.lr_scale",
    "lead",
    "codec",
    "update_codec",
    "max_staleness",
    "early_pull",
    "correct",
)
"""Keys that may change; their values are checked when the question is answered."""
NOTHING = "nothing"

# Places from which a change may act.
CURSOR = "the cursor"
START = "the start"

POLL_EVERY_MS = 500
ANSWERS = "The effect appears in the list beside the timeline. To step through the what-if, save it as a run."


class ForkForm:
    """Form of the what-if.

    ask_effect: called with each question
    asked: the what-ifs that are saved as runs, the oldest first
    """

    def __init__(
        self, session: Session, recording: Recording, ask_effect: Callable[[ProposedChange], Any] | None = None
    ) -> None:
        self._session = session
        self._recording = recording
        self._ask_effect = ask_effect or partial(session.site.effects.ask, recording.path)
        self._event = 0
        self._timer: Timer | None = None
        self.asked: list[WhatIfJob] = []
        faults = sorted({self._name_fault(event) for event in recording.places("fault").tolist()})
        self._field_specs: list[dict[str, Any]] = [
            {"key": "change", "choices": [NOTHING, *KEYS], "wide": True, "about": "a setting"},
            {"key": "to", "wide": True, "about": "one value, or several separated by commas"},
            {
                "key": "with",
                "wide": True,
                "hint": "quorum=3, outer_lr=0.5",
                "about": "other changes, applied with every value",
            },
            {"key": "from", "choices": [CURSOR, START], "about": "when the change takes effect"},
            {"key": "without", "choices": [NOTHING, *faults], "about": "a fault to leave out of the whole run"},
        ]
        self.texts = {"change": NOTHING, "to": "", "with": "", "from": CURSOR, "without": NOTHING}
        self.fields = Fields(action="compute", primary=True)
        self.fields.on_message = self.on_message
        self._where = style.pane("")
        self._results = style.pane("")
        self._show()

    def panel(self, *below: Any) -> Any:
        head = html(t"<h2>What if …</h2>")
        if not self._session.may_control:
            needs = "the link with controls"
            if self._session.embedded:
                needs = "a tape that was opened from a run folder"
            return style.card(head, html(t'<p class="quiet">View only: a what-if needs {needs}.</p>'), *below)
        save = style.button("save as a run", lambda _: self.save(), margin=(4, 0), width=120)
        return style.card(head, self.fields, self._where, save, self._results, *below)

    def move(self, event: int) -> None:
        if event != self._event:
            self._event = event
            self._check()

    def fill(self, key: str = "", to: str = "", without: str = "", more: str = "") -> None:
        """Put a question about the whole run into the fields.

        Parameters
        ----------
        key, to
            The setting to change, and its new value as text. A key that is not among `KEYS` chooses none.
        without
            A fault to leave out, such as ``kill:1``.
        more
            Further changes, such as ``quorum=3, outer_lr=0.5``.
        """
        if key in KEYS:
            self.texts |= {"change": key, "from": START}
        else:
            self.texts |= {"change": NOTHING, "from": CURSOR}
        self.texts |= {"to": to, "without": without or NOTHING, "with": more}
        self._show()

    def _show(self) -> None:
        fields = []
        for field in self._field_specs:
            if field["key"] == "to":
                field = {**field, "hint": self._make_value_hint(self.texts["change"])}
            fields.append(field)
        self.fields.param.update(values=dict(self.texts), fields=fields)
        self._check()

    def _make_value_hint(self, key: str) -> str:
        """Return the value of a setting at the cursor, and its other choices; a blank hint if it has no value."""
        settings = index_tape_states(self._recording.tape).settings(self._event)
        if settings is None:
            return ""
        present = text_of(as_typed(key, settings.in_force().get(key, "")))
        if not present:
            return ""
        others = [choice for choice in CHOICES.get(key, ()) if choice != present]
        if not others:
            return f"now {present}"
        return f"now {present}; {', '.join(others)}"

    def on_message(self, message: dict[str, Any]) -> None:
        texts = {key: str(text) for key, text in dict(message.get("values", {})).items() if key in self.texts}
        previous_key = self.texts["change"]
        self.texts |= texts
        if self.texts["change"] != previous_key:
            self.texts["to"] = ""  # that value was meant for the previous setting
            self._show()

        is_submitted = bool(message.get("go"))
        questions = self._check(is_submitted)
        if is_submitted:
            self.ask(questions)

    def ask(self, questions: list[WhatIfRequest]) -> None:
        for question in questions:
            values = {key: parse(key, text) for key, text in question.changes}
            change = ProposedChange(question.name, values, without=question.without)
            round_ = question.from_round
            if round_ >= 0:
                time_s = self._recording.seconds(self._event)
                change = change._replace(name=f"{change.name} from round {round_:,}", from_round=round_, time_s=time_s)
            self._ask_effect(change)

    def save(self) -> None:
        """Train one run for each question in the fields, into the folder of new runs."""
        try:
            for question in self._check(is_submitted=True):
                self.asked.append(self._session.site.fork(self._recording.path, question, self._link_html))
        except ConfigError as error:
            self._where.object = style.banner_html(str(error), bad=True)
        if self.asked and self._timer is None:
            self._timer = self._session.host.every(self._poll_jobs, POLL_EVERY_MS)

    def _check(self, is_submitted: bool = False) -> list[WhatIfRequest]:
        """Return the questions, and show errors at their fields."""
        self._where.object = html(t'<p class="quiet">{self._describe_start()} {ANSWERS}</p>')
        try:
            questions = self.questions()
            problems = {}
        except ConfigError as error:
            questions = []
            problems = {self._choose_field(error): page_words(str(error))}
        if self.texts["change"] != NOTHING and not self.texts["to"].strip():  # the user has yet to type a value
            problems = {}
        self.fields.problems = problems
        if is_submitted and not (questions or self.fields.problems):
            self._where.object = style.banner_html("Choose a setting and its new value, or a fault to leave out.")
        return questions

    def _choose_field(self, error: ConfigError) -> str:
        """Return the key of the field at which an error is shown."""
        if error.key == "with":
            return "with"
        if self.texts["to"]:
            return "to"
        return "change"

    def _describe_start(self) -> str:
        """Return the text that says where a change begins to act, or that it has no effect."""
        round_ = self._find_first_round()
        if round_ is not None and round_ < 0:
            return "The change applies from the start of the run."
        if round_ is not None:
            return f"The change applies from round {round_:,} on."

        opened = self._recording.series("round")
        if not len(opened):
            return "The run opened no round, so a change has no effect."
        last = f"event {opened[-1]:,}, the opening of round {self._recording.round_of(opened[-1]):,}"
        return (
            f"No round opens from event {self._event:,} on, so a change has no effect. Move the cursor to {last}, or "
            "earlier, or apply the change from the start."
        )

    def _find_first_round(self) -> int | None:
        """Return the first round that opens from the cursor on; -1 for the start of the run, None for none."""
        if self.texts["from"] == START:
            return -1
        opened = self._recording.series("round")
        earlier_rounds = opened.count_before(self._event)
        if earlier_rounds == len(opened):
            return None
        if earlier_rounds == 0:
            return -1
        return self._recording.round_of(opened[earlier_rounds])

    def _name_fault(self, event: int) -> str:
        # A whole record would read all columns and details, in every slice that has a fault.
        tables = tables_of(self._recording.tape)
        kind = str(tables.events["reason"][event])
        learner = learner_of(int(tables.events["peer"][event]))
        if count_members(tables.config):  # a what-if names its faults as they were asked for
            detail = tables.details.read(np.array([event])).get(event, {})
            kind = detail.get("cause", kind)
            learner = detail.get("member", learner)
        if learner < 0:
            return kind
        return f"{kind}:{learner}"

    def questions(self) -> list[WhatIfRequest]:
        """Return the questions in the fields, one for each value.

        Raises
        ------
        ConfigError
            A value is invalid, or the change cannot act from the chosen place.
        """
        key = self.texts["change"]
        round_ = self._find_first_round()
        without: tuple[str, ...] = ()
        if self.texts["without"] != NOTHING:
            without = (self.texts["without"],)
        further = self._read_further_changes()
        if key == NOTHING and not without:
            return []
        if key == NOTHING:
            return [WhatIfRequest(without=without)]

        values = split_values(self.texts["to"])
        for text in values or [""]:  # an empty field is checked too
            parse(key, text)
        if round_ is None:
            raise ConfigError(self._describe_start())
        if round_ >= 0 and without:
            raise ConfigError(
                f"{key} would change from round {round_:,} on, but {without[0]} is left out of the "
                "whole run; choose one of the two, or apply the change from the start"
            )
        return [WhatIfRequest(changes=((key, text), *further), from_round=round_, without=without) for text in values]

    def _read_further_changes(self) -> list[tuple[str, str]]:
        """Return the keys and values of the field "with". Raises ConfigError: one is invalid."""
        try:
            changes = assignments(self.texts["with"])
        except ConfigError as error:
            raise ConfigError(str(error), key="with") from error
        if changes and self.texts["change"] in (NOTHING, *changes):
            raise ConfigError("choose one setting under change, and only the others here", key="with")
        return list(changes.items())

    def _link_html(self, fork: WhatIfJob) -> str:
        session = self._session
        if session.embedded:
            fork_path = os.path.relpath(fork.out)
            return html(t"In a cell: <code>wb.compare(tape, {fork_path!r})</code>")
        link = session.link(COMPARE, session.address.run, others=(session.site.folders.name(fork.out),))
        return html(t'<a href="{link}">Compare with the run</a>')

    def _poll_jobs(self) -> None:
        # First, since an answer may arrive while the rows are made.
        if self._timer is not None and all(fork.answer for fork in self.asked):
            self._timer.stop()
            self._timer = None
        rows = [(fork.question.name, table_cell(fork.state, "long")) for fork in self.asked]
        self._results.object = html(t'<div role="status">{data_table((), rows)}</div>')
